package node

import (
	"fmt"
	"slices"
	"testing"
	"testing/cryptotest"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/musterhq/muster/internal/simbug"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

// outages is a cluster of five, some of whom are away or have a disk that hangs. The model is one sentence: as long
// as a majority is well, whoever asks one of them has an answer within half a minute, whatever happened before.
type outages struct {
	*trio
	away map[uint64]bool
}

const answered = 300 // ticks

// well lists who is connected and writes.
func (o *outages) well() (ids []uint64) {
	for id := range o.size {
		if id++; !o.away[id] && !o.hung[id] {
			ids = append(ids, id)
		}
	}
	return ids
}

// mayFall tells whether the others are a majority without a member.
func (o *outages) mayFall(id uint64) bool {
	well := o.well()
	return !slices.Contains(well, id) || len(well) > int(o.size)/2+1
}

// toggle has a member leave, if the others can do without it, or come back.
func (o *outages) toggle(h *modeltest.History, id uint64) {
	if !o.away[id] && !o.mayFall(id) {
		return
	}
	o.away[id] = !o.away[id]
	h.Say("%v: %d is away: %v", o.now, id, o.away[id])
	for from := range o.size {
		for to := range o.size {
			o.cut[[2]uint64{from + 1, to + 1}] = o.away[from+1] || o.away[to+1]
		}
	}
}

// hang has a member's disk stop, if the others can do without it, or finish what it was asked for.
func (o *outages) hang(h *modeltest.History, id uint64) {
	switch {
	case o.hung[id]:
		h.Say("%v: the disk of %d goes on", o.now, id)
		delete(o.hung, id)
		tasks := o.queue[id]
		delete(o.queue, id)
		for _, t := range tasks {
			o.steps[id].Appended(t)
		}
	case o.mayFall(id):
		h.Say("%v: the disk of %d hangs", o.now, id)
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
	h.Say("%v: a write on %d", o.now, at)
	o.put(at, nil)
	o.settle()
}

// leader is who leads, by the newest vote.
func (o *outages) leader() uint64 {
	best := uint64(1)
	for id := range o.size {
		if s := o.steps[id+1]; s.Role() == raft.StateLeader && (o.steps[best].Role() != raft.StateLeader || s.Term() > o.steps[best].Term()) {
			best = id + 1
		}
	}
	return best
}

const leased = 7 // a lease that lasts

// asks are the ways of asking a member, each with whether the answer has come, and is good.
var asks = []struct {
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

// serve asks a member that is well, again if that came to nothing.
func (o *outages) serve(h *modeltest.History, s modeltest.Step) error {
	well := o.well()
	at, ask := well[int(s[2])%len(well)], asks[int(s[3])%len(asks)]
	h.Say("%v: %s is asked of %d", o.now, ask.what, at)
	id := ask.ask(o, at)
	for range answered {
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
	return fmt.Errorf("%v are well, and %s asked of %d has no answer for %v; %d leads", well, ask.what, at, answered*100*time.Millisecond, o.leader())
}

func playOutages(t *testing.T, h *modeltest.History) error {
	cryptotest.SetGlobalRandom(t, 1) // raft's time-outs are drawn from it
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
		case 2, 3: // things go wrong together, out of the blue
			o.pass(30)
			o.hang(h, o.leader())
			o.write(h, o.leader())
			o.toggle(h, 1+uint64(s[1])%o.size)
		case 4:
			if s[2]%2 == 0 {
				o.write(h, who)
				continue
			}
			h.Say("%v: %d is to hand over to %d", o.now, o.leader(), who)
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
