// Package store is the key-value store that `cargo xtask compare` runs on the consensus libraries of
// our peers. ../../load/signing.go is its client.
//
// It does as little as a store for signed requests can, so that what we measure is the cost of the
// library. It is a map, without a history, rights or a Merkle tree. This is a module of its own,
// because no other test should depend on these libraries.
package store

import (
	"slices"
	"sync"
	"time"
)

// Store is safe for concurrent use.
type Store struct {
	lock   sync.Mutex
	values map[string][]byte
	// The unexecuted requests whose signature is valid or being checked, by that signature. A request
	// arrives both from its client and in a block, and this saves the second check.
	checks map[string]*check
	// For each client, its highest executed number, and where its replies go.
	executed map[string]uint64
	replies  map[string]chan<- []byte
}

type check struct {
	put Request
	// Closed when isValid is known.
	done    chan struct{}
	isValid bool
}

func New() *Store {
	return &Store{
		values:   map[string][]byte{},
		checks:   map[string]*check{},
		executed: map[string]uint64{},
		replies:  map[string]chan<- []byte{},
	}
}

// Admit returns the requests that are new and signed by their clients, and reports whether any was
// malformed or forged. It checks their signatures together.
func (s *Store) Admit(puts ...Request) (admitted []Request, hasInvalid bool) {
	var needed, started []*check
	var unchecked []Request
	s.lock.Lock()
	for _, put := range puts {
		if !put.IsWellFormed() {
			hasInvalid = true
			continue
		}
		if put.Number() <= s.executed[put.Client()] {
			continue
		}
		known := s.checks[put.signature()]
		if known == nil || !slices.Equal(put, known.put) {
			known = &check{put: put, done: make(chan struct{})}
			s.checks[put.signature()] = known
			started = append(started, known)
			unchecked = append(unchecked, put)
		}
		needed = append(needed, known)
	}
	s.lock.Unlock()

	// We don't hold the lock here, so that all cores can check signatures.
	for index, isValid := range areSigned(unchecked) {
		started[index].isValid = isValid
		close(started[index].done)
	}
	for _, known := range needed {
		<-known.done
		if known.isValid {
			admitted = append(admitted, known.put)
			continue
		}
		hasInvalid = true
		s.lock.Lock()
		delete(s.checks, known.put.signature())
		s.lock.Unlock()
	}
	return admitted, hasInvalid
}

// Gather returns a function that takes the requests of clients, and passes the admitted ones to
// submit. It collects them for the given time, because signatures are cheaper to check in batches.
// With a time of 0, each request is checked as it arrives.
func (s *Store) Gather(wait time.Duration, submit func(Request)) func(Request) {
	admit := func(puts ...Request) {
		admitted, _ := s.Admit(puts...)
		for _, put := range admitted {
			submit(put)
		}
	}
	if wait == 0 {
		return func(put Request) { admit(put) }
	}
	queue := make(chan Request, 1<<14)
	go func() {
		for first := range queue {
			time.Sleep(wait)
			puts := []Request{first}
			for range len(queue) {
				puts = append(puts, <-queue)
			}
			admit(puts...)
		}
	}()
	return func(put Request) { queue <- put }
}

// Execute applies an admitted request unless it is old, and sends its client the request's number.
func (s *Store) Execute(put Request) {
	s.lock.Lock()
	defer s.lock.Unlock()
	delete(s.checks, put.signature())
	if put.Number() <= s.executed[put.Client()] {
		return
	}
	s.values[string(put[keyAt:valueAt])] = put[valueAt:]
	s.executed[put.Client()] = put.Number()

	// Consensus must never wait for a socket. The channel is full only if the client has left.
	select {
	case s.replies[put.Client()] <- put[numberAt:keyAt]:
	default:
	}
}
