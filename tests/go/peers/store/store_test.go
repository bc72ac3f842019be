package store

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/oasisprotocol/curve25519-voi/primitives/ed25519"
)

func signedPut(client byte, number uint64) Request {
	key := ed25519.NewKeyFromSeed(slices.Repeat([]byte{client}, ed25519.SeedSize))
	put := Request(slices.Concat(
		make([]byte, clientAt),
		key.Public().(ed25519.PublicKey),
		binary.BigEndian.AppendUint64(nil, number),
		[]byte("bench/00000001value"),
	))
	copy(put, ed25519.Sign(key, put.digest()))
	return put
}

// A store that skipped a check would make its library look faster than it is.
func TestForgedPutIsRefusedAloneAndInABatch(t *testing.T) {
	for _, honest := range []int{0, 2 * smallestBatch} {
		store := New()
		genuine := signedPut(100, 1)
		store.Admit(genuine)
		forged := slices.Clone(genuine)
		forged[len(forged)-1]++

		puts := []Request{forged}
		for client := range honest {
			puts = append(puts, signedPut(byte(client), 1))
		}
		admitted, hasInvalid := store.Admit(puts...)
		if len(admitted) != honest || !hasInvalid {
			t.Errorf("beside %d honest puts: admitted %d, hasInvalid is %v", honest, len(admitted), hasInvalid)
		}
	}
}

func TestExecutedPutIsNotAdmittedAgain(t *testing.T) {
	store := New()
	put := signedPut(1, 1)
	store.Execute(put)
	if admitted, hasInvalid := store.Admit(put); len(admitted) != 0 || hasInvalid {
		t.Errorf("admitted %d, hasInvalid is %v", len(admitted), hasInvalid)
	}
}
