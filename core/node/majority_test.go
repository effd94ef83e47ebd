package node

import (
	"fmt"
	"slices"
	"testing"
	"testing/cryptotest"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

// An outages value is a test cluster of five members, in which members get disconnected and disks
// hang. The test checks that every healthy member answers a request within 30 seconds as long as a
// majority is healthy. Earlier failures must not affect this.
type outages struct {
	*trio
	away map[uint64]bool
}

const responseTicks = 300 // 30 seconds

// healthy returns the members that are connected and whose disks work.
func (o *outages) healthy() (ids []uint64) {
	for id := range o.size {
		if id++; !o.away[id] && !o.hung[id] {
			ids = append(ids, id)
		}
	}
	return ids
}

// mayFail reports whether the member can fail and still leave a healthy majority.
func (o *outages) mayFail(id uint64) bool {
	well := o.healthy()
	return !slices.Contains(well, id) || len(well) > int(o.size)/2+1
}

// toggle reconnects the member if it is disconnected. Otherwise it disconnects the member, provided
// that a majority stays healthy.
func (o *outages) toggle(h *modeltest.History, id uint64) {
	if !o.away[id] && !o.mayFail(id) {
		return
	}
	o.away[id] = !o.away[id]
	h.Logf("%v: %d is away: %v", o.now, id, o.away[id])
	for from := range o.size {
		for to := range o.size {
			o.cut[[2]uint64{from + 1, to + 1}] = o.away[from+1] || o.away[to+1]
		}
	}
}

// hang makes a member's disk hang, provided that a majority stays healthy. If the disk already
// hangs, it is resumed instead.
func (o *outages) hang(h *modeltest.History, id uint64) {
	switch {
	case o.hung[id]:
		h.Logf("%v: the disk of %d goes on", o.now, id)
		delete(o.hung, id)
		tasks := o.queue[id]
		delete(o.queue, id)
		for _, t := range tasks {
			o.steps[id].Appended(t)
		}
	case o.mayFail(id):
		h.Logf("%v: the disk of %d hangs", o.now, id)
		o.hung[id] = true
	}
	o.settle()
}

func (o *outages) pass(ticks byte) {
	for range ticks {
		o.tick()
	}
}

func (o *outages) write(h *modeltest.History, at uint64) {
	h.Logf("%v: a write on %d", o.now, at)
	o.put(at, nil)
	o.settle()
}

// leader returns the leader of the latest term.
func (o *outages) leader() uint64 {
	best := uint64(1)
	for id := range o.size {
		if s := o.steps[id+1]; s.Role() == raft.StateLeader && (o.steps[best].Role() != raft.StateLeader || s.Term() > o.steps[best].Term()) {
			best = id + 1
		}
	}
	return best
}

const leased = 7 // ID of a long-lived lease

// requestKinds lists the kinds of request. Each entry includes a function that checks whether such
// a request has finished successfully.
var requestKinds = []struct {
	what string
	ask  func(o *outages, at uint64) (id uint64)
	done func(o *outages, id uint64) (over, good bool)
}{
	{"a write", func(o *outages, at uint64) uint64 { return o.put(at, nil) }, func(o *outages, id uint64) (bool, bool) {
		_, applied := o.results[id]
		_, refused := o.done[id]
		return applied || refused, applied
	}},
	{"a read", func(o *outages, at uint64) uint64 {
		id := o.nextID()
		o.steps[at].Read(id, o.now+5*time.Second)
		return id
	}, (*outages).completed},
	{"a renewal", func(o *outages, at uint64) uint64 { return o.renew(at, leased) }, (*outages).completed},
}

func (o *outages) completed(id uint64) (over, good bool) {
	c, over := o.done[id]
	return over, over && c.Err == nil
}

// serve sends a request to a healthy member, retrying on failure.
func (o *outages) serve(h *modeltest.History, s modeltest.Step) error {
	well := o.healthy()
	at, ask := well[int(s[2])%len(well)], requestKinds[int(s[3])%len(requestKinds)]
	h.Logf("%v: %s is asked of %d", o.now, ask.what, at)
	id := ask.ask(o, at)
	for range responseTicks {
		o.settle()
		over, good := ask.done(o, id)
		if good {
			return nil
		}
		if over {
			id = ask.ask(o, at)
		}
		o.tick()
	}
	return fmt.Errorf("%v are healthy, but %s sent to %d has no response for %v; the leader is %d", well, ask.what, at, responseTicks*100*time.Millisecond, o.leader())
}

func playOutages(t *testing.T, h *modeltest.History) error {
	cryptotest.SetGlobalRandom(t, 1) // seeds raft's election timeouts
	o := &outages{newGroup(t, 5), map[uint64]bool{}}
	o.grant(leased, 1<<20)
	for s, more := h.Next(); more; s, more = h.Next() {
		who := 1 + uint64(s[1])%o.size
		if s[1] >= 1<<7 {
			who = o.leader()
		}
		switch s[0] % 8 {
		case 0:
			o.hang(h, who)
		case 1:
			o.toggle(h, who)
		case 2, 3: // simultaneous failures
			o.pass(30)
			o.hang(h, o.leader())
			o.write(h, o.leader())
			o.toggle(h, 1+uint64(s[1])%o.size)
		case 4:
			if s[2]%2 == 0 {
				o.write(h, who)
				continue
			}
			h.Logf("%v: %d is to hand over to %d", o.now, o.leader(), who)
			o.steps[o.leader()].TransferLeader(who)
		case 5:
			o.pass(s[2] % 32)
		default:
			if err := o.serve(h, s); err != nil {
				return err
			}
		}
		o.settle()
	}
	return nil
}

func TestAMajorityServesAsTheModelSays(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 14, Runs: 300}, playOutages, simbug.AbsentLeads, simbug.LeadsWithoutDisk)
}
