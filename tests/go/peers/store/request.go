package store

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"

	"github.com/oasisprotocol/curve25519-voi/primitives/ed25519"
	"github.com/oasisprotocol/curve25519-voi/primitives/ed25519/extra/cache"
)

// Request is a signed put: the signature, the client's public key, the request's number, the key and
// the value.
type Request []byte

const (
	clientAt = ed25519.SignatureSize
	numberAt = clientAt + ed25519.PublicKeySize
	keyAt    = numberAt + 8
	valueAt  = keyAt + len("bench/00000000")
)

// Fewer signatures than this are faster to check one by one.
const smallestBatch = 4

// This is the verifier that CometBFT uses, with the same options and the same cache of expanded keys.
var (
	verifier = cache.NewVerifier(cache.NewLRUCache(4096))
	zip215   = &ed25519.Options{Verify: ed25519.VerifyOptionsZIP_215}
)

// IsWellFormed must hold before any other method is called.
func (r Request) IsWellFormed() bool { return len(r) >= valueAt }

func (r Request) Client() string    { return string(r[clientAt:numberAt]) }
func (r Request) Number() uint64    { return binary.BigEndian.Uint64(r[numberAt:]) }
func (r Request) signature() string { return string(r[:clientAt]) }

func (r Request) publicKey() ed25519.PublicKey { return ed25519.PublicKey(r[clientAt:numberAt]) }

func (r Request) digest() []byte {
	digest := sha256.Sum256(r[clientAt:])
	return digest[:]
}

// Verify checks one Ed25519 signature.
func Verify(key ed25519.PublicKey, message, signature []byte) bool {
	return verifier.VerifyWithOptions(key, message, signature, zip215)
}

// Returns for each request whether its client has signed it.
func areSigned(puts []Request) []bool {
	if len(puts) < smallestBatch {
		valid := make([]bool, len(puts))
		for index, put := range puts {
			valid[index] = Verify(put.publicKey(), put.digest(), put[:clientAt])
		}
		return valid
	}
	batch := ed25519.NewBatchVerifierWithCapacity(len(puts))
	for _, put := range puts {
		verifier.AddWithOptions(batch, put.publicKey(), put.digest(), put[:clientAt], zip215)
	}
	_, valid := batch.Verify(rand.Reader)
	return valid
}
