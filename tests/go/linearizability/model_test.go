package linearizability

import (
	"fmt"
	"hash/maphash"

	"github.com/anishathalye/porcupine"
)

// The keys are "0", "1" and so on, after a prefix. They are few, so that operations conflict.
const keys = 4

// The zero item is a key that does not exist.
type item struct {
	value                      string
	created, modified, version int64
}

type items [keys]item

type kind int

const (
	get kind = iota
	list
	put
	remove
	// If the key has the expected modification revision, a transaction writes it and the next key. Otherwise, it reads the key.
	compareAndSwap
	// Follows all completed operations; see step.
	endOfHistory
)

func (k kind) String() string {
	return [...]string{"get", "list", "put", "delete", "compare-and-swap", "end"}[k]
}

func (k kind) isRead() bool { return k == get || k == list }

type request struct {
	kind kind
	key  int
	// No two requests have the same value.
	value    string
	expected int64
}

func (r request) nextKey() int { return (r.key + 1) % keys }

type response struct {
	// The client got no response. The write may take effect at any later time, or never.
	isUnknown bool
	// For an unknown outcome, see placeOpenWrites.
	revision int64
	swapped  bool
	// The items that were read, overwritten or deleted.
	items items
}

// All keys share the revision, so the history cannot be checked key by key.
type state struct {
	revision int64
	items    items
	hasEnded bool
}

func (s *state) write(key int, value string) {
	next := item{value, s.items[key].created, s.revision, s.items[key].version + 1}
	if next.version == 1 {
		next.created = s.revision
	}
	s.items[key] = next
}

// The specification: what a single etcd does with a request.
func (s state) apply(r request) (state, response) {
	var result response
	current := s.items[r.key]
	result.items[r.key] = current
	switch {
	case r.kind == list:
		copy(result.items[r.key:], s.items[r.key:])
	case r.kind == put:
		s.revision++
		s.write(r.key, r.value)
	case r.kind == remove && current != item{}:
		s.revision++
		s.items[r.key] = item{}
	case r.kind == compareAndSwap && current.modified == r.expected:
		result.swapped, result.items[r.nextKey()] = true, s.items[r.nextKey()]
		s.revision++
		s.write(r.key, r.value)
		s.write(r.nextKey(), r.value)
	}
	result.revision = s.revision
	return s, result
}

// A write with an unknown outcome stays open beyond the end of the history, where it has no visible effect. Before the
// end, it is only accepted as the cause of its revision.
func step(before state, r request, observed response) (bool, state) {
	if r.kind == endOfHistory || before.hasEnded {
		return r.kind == endOfHistory || observed.isUnknown, state{hasEnded: true}
	}
	after, expected := before.apply(r)
	if observed.isUnknown {
		return after != before && after.revision == observed.revision, after
	}
	return observed == expected, after
}

var hashSeed = maphash.MakeSeed()

var model = porcupine.Model{
	Init: func() any { return state{revision: 1} },
	Step: func(before, input, output any) (bool, any) {
		return step(before.(state), input.(request), output.(response))
	},
	Hash: func(s any) uint64 { return maphash.Comparable(hashSeed, s.(state)) },
	DescribeOperation: func(input, output any) string {
		r := input.(request)
		return fmt.Sprintf("%v %d %q if %d -> %+v", r.kind, r.key, r.value, r.expected, output)
	},
	DescribeState: func(s any) string { return fmt.Sprintf("%+v", s) },
}

// The same for a store in which others write other keys. So revisions may be skipped, but never go back.
func sharedModel() porcupine.Model {
	shared := model
	shared.Step = func(current, input, output any) (bool, any) {
		before, r, observed := current.(state), input.(request), output.(response)
		_, expected := before.apply(r)
		before.revision += max(0, observed.revision-expected.revision)
		return step(before, r, observed)
	}
	return shared
}
