package node

import (
	"runtime"
	"testing"
	"weak"

	"github.com/musterhq/muster/core/machine"
)

func TestAReplyIsFreedOnceItsCallerDropsIt(t *testing.T) {
	caller := &waiter{ch: make(chan struct{}, 1)}
	b := &inbox{waiters: map[uint64]*waiter{1: caller}}
	// The applier keeps this slice. The caller of the second command has left.
	results := []machine.Result{{ID: 1, Body: make([]byte, 1<<20)}, {ID: 2, Body: make([]byte, 1<<20)}}
	replies := []weak.Pointer[byte]{weak.Make(&results[0].Body[0]), weak.Make(&results[1].Body[0])}

	b.applied(new(ApplyDone), results)
	if got := len(caller.result.Body); got != 1<<20 {
		t.Fatalf("the caller got %d bytes; want %d", got, 1<<20)
	}
	caller.result = machine.Result{}
	runtime.GC()
	for i, reply := range replies {
		if reply.Value() != nil {
			t.Errorf("reply %d is still in memory", i+1)
		}
	}
	runtime.KeepAlive(results)
}
