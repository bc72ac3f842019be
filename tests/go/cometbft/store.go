package main

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync"

	abci "github.com/cometbft/cometbft/abci/types"
	"github.com/cometbft/cometbft/crypto/ed25519"
)

// A signed put: the signature, the client's public key, the request's number, the key and the value.
type request []byte

const (
	clientAt = ed25519.SignatureSize
	numberAt = clientAt + ed25519.PubKeySize
	keyAt    = numberAt + 8
	valueAt  = keyAt + len("bench/00000000")
)

func (r request) signature() string { return string(r[:clientAt]) }
func (r request) client() string    { return string(r[clientAt:numberAt]) }
func (r request) number() uint64    { return binary.BigEndian.Uint64(r[numberAt:]) }

func (r request) isSigned() bool {
	digest := sha256.Sum256(r[clientAt:])
	return ed25519.PubKey(r.client()).VerifySignature(digest[:], r[:clientAt])
}

// The replicated state: a map, without a history, rights or a Merkle tree. It reports no hash,
// because CometBFT would then make an empty block after each lone write.
type store struct {
	abci.BaseApplication

	lock   sync.Mutex
	values map[string][]byte
	// The unexecuted requests with a valid signature, by that signature. So a validator checks none twice.
	verified map[string]request
	// For each client, its highest executed number, and where its replies go.
	executed map[string]uint64
	replies  map[string]chan<- []byte
}

func newStore() *store {
	return &store{
		values:   map[string][]byte{},
		executed: map[string]uint64{},
		verified: map[string]request{},
		replies:  map[string]chan<- []byte{},
	}
}

func (s *store) CheckTx(_ context.Context, check *abci.RequestCheckTx) (*abci.ResponseCheckTx, error) {
	if !s.admits(check.Tx) {
		return &abci.ResponseCheckTx{Code: 1}, nil
	}
	return &abci.ResponseCheckTx{}, nil
}

// CometBFT has synced the block before this call, and replays all blocks after a restart. So the
// store need not write anything, and may reply before the block's Commit.
func (s *store) FinalizeBlock(_ context.Context, block *abci.RequestFinalizeBlock) (*abci.ResponseFinalizeBlock, error) {
	var response abci.ResponseFinalizeBlock
	for _, put := range block.Txs {
		if s.admits(put) {
			s.execute(put)
		}
		response.TxResults = append(response.TxResults, &abci.ExecTxResult{})
	}
	return &response, nil
}

// Whether the request is new, and signed by its client.
func (s *store) admits(put request) bool {
	if len(put) < valueAt {
		return false
	}
	s.lock.Lock()
	isOld := put.number() <= s.executed[put.client()]
	isVerified := slices.Equal(put, s.verified[put.signature()])
	s.lock.Unlock()

	if isOld {
		return false
	}
	if isVerified {
		return true
	}
	// Without the lock, so that both cores can check signatures.
	if !put.isSigned() {
		return false
	}
	s.lock.Lock()
	defer s.lock.Unlock()
	s.verified[put.signature()] = put
	return true
}

// The reply is the request's number.
func (s *store) execute(put request) {
	s.lock.Lock()
	s.values[string(put[keyAt:valueAt])] = put[valueAt:]
	s.executed[put.client()] = put.number()
	delete(s.verified, put.signature())
	replies := s.replies[put.client()]
	s.lock.Unlock()

	// Consensus never waits for a socket. The channel is full only if the client has left.
	select {
	case replies <- put[numberAt:keyAt]:
	default:
	}
}
