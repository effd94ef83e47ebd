package node

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
)

// Two members generate the same request IDs if they have been started the same number of times.
// Before version 3.7, raft dropped a ReadIndex request if another one had the same ID as its
// context.
func TestFollowerReadsWithSameIDBothComplete(t *testing.T) {
	c := newTrio(t)
	for _, follower := range []uint64{2, 3} {
		c.ids = 500
		c.steps[follower].Read(1000+follower, c.now+time.Minute)
	}
	c.settle()
	for _, ticket := range []uint64{1002, 1003} {
		if d, ok := c.done[ticket]; !ok || d.Err != nil {
			t.Errorf("read %d ended: %v, with %v; want an answer at once", ticket, ok, d.Err)
		}
	}
}

// The read barrier is tested in isolation, with responses that are late, duplicated or lost.
func TestReadCompletesOnlyOnMatchingResponse(t *testing.T) {
	var asked [][]byte
	ended, id := map[uint64]error{}, uint64(0)
	r := reads{
		self: 7, nextID: func() uint64 { id++; return id }, canRequest: func() bool { return true },
		readIndex: func(name []byte) { asked = append(asked, name) }, end: func(id uint64, err error) { ended[id] = err },
	}
	want := func(what string, questions int, ends ...uint64) {
		t.Helper()
		if len(asked) != questions || !slices.Equal(slices.Sorted(maps.Keys(ended)), ends) {
			t.Fatalf("%s: %d requests and completions %v, want %d and %v", what, len(asked), ended, questions, ends)
		}
	}
	r.add(ticket{100, time.Minute})
	r.add(ticket{101, time.Second})
	want("the second one waits for the next question", 1)
	r.leaderChanged(false)
	want("another leader is asked for both", 2)
	r.confirm(raft.ReadState{Index: 3, RequestCtx: asked[0]})
	r.release(9)
	want("an answer of the old one", 2)
	r.confirm(raft.ReadState{Index: 5, RequestCtx: asked[1]})
	if r.release(4) {
		t.Error("released before its index is applied")
	}
	r.tick(2 * time.Second)
	want("the time of one is up", 2, 101)
	if !errors.Is(ended[101], ErrTimeout) {
		t.Errorf("the overdue read ended with %v, want ErrTimeout", ended[101])
	}
	if !r.release(5) || ended[100] != nil {
		t.Errorf("the other read ended with %v", ended[100])
	}
	want("all is applied", 2, 100, 101)
}

// On an overloaded or distant member, every answer arrives after its request has been resent.
func TestLateAnswerConfirmsOnlyItsOwnBatch(t *testing.T) {
	var asked [][]byte
	ended, id := map[uint64]error{}, uint64(0)
	r := reads{
		nextID: func() uint64 { id++; return id }, canRequest: func() bool { return true },
		readIndex: func(name []byte) { asked = append(asked, name) }, end: func(id uint64, err error) { ended[id] = err },
	}
	answer := func(request int) {
		r.confirm(raft.ReadState{Index: 1, RequestCtx: asked[request]})
		r.release(1)
		r.sendNext()
	}
	r.add(ticket{100, time.Minute})
	r.add(ticket{101, time.Minute})
	for range 2 * retryTicks {
		r.tick(0)
	}
	if len(asked) != 3 {
		t.Fatalf("%d requests, want 3", len(asked))
	}
	for request := range 3 {
		answer(request)
		if !maps.Equal(ended, map[uint64]error{100: nil}) {
			t.Fatalf("after the answer to request %d, these reads have ended: %v; want only the first", request, ended)
		}
	}
	answer(3)
	if len(ended) != 2 {
		t.Errorf("the second read has not ended after the answer to its own request")
	}
}
