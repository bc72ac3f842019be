package main

import (
	"strings"
	"sync"
	"time"

	protos "github.com/hyperledger/SmartBFT/smartbftprotos"
)

// When the leader rotates, SmartBFT drops the messages that arrive before it has begun the new turn.
// On loopback, that happens so often that even honest servers would mostly wait for their timeouts.
// So we hold such messages back. The library announces a new turn only to its logger.
type turns struct {
	quietLogger

	lock sync.Mutex
	// The last sequence number of the current turn.
	last uint64
	// Closed when the next turn begins.
	next chan struct{}
}

// The decisions of one leader in a row. This is SmartBFT's default.
const turn = 3

// A server that needs longer is behind, and must see the message in order to notice that.
const longestHandOver = 200 * time.Millisecond

func (t *turns) Infof(format string, values ...any) {
	if !strings.HasPrefix(format, "Starting view with number") {
		return
	}
	sequence := values[1].(uint64)
	decisions := values[2].(uint64)
	t.lock.Lock()
	defer t.lock.Unlock()
	t.last = sequence + turn - decisions%turn - 1
	close(t.next)
	t.next = make(chan struct{})
}

func (t *turns) await(message *protos.Message) {
	sequence := max(message.GetPrePrepare().GetSeq(), message.GetPrepare().GetSeq(), message.GetCommit().GetSeq())
	t.lock.Lock()
	isEarly := sequence > t.last
	next := t.next
	t.lock.Unlock()
	if isEarly {
		select {
		case <-next:
		case <-time.After(longestHandOver):
		}
	}
}
