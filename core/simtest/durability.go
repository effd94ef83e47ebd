package simtest

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node"
)

// This file checks that state survives a restart. The visible state is recorded whenever a
// checkpoint is written, and a member that loads the checkpoint must show the same state. The check
// uses reflection, so it covers new exported fields of machine.View automatically.

// savedStates maps the index of each checkpoint to its visible state.
type savedStates map[uint64]string

func (k savedStates) record(w *World, m *member, v *machine.View) {
	if v.Index == 0 {
		return // the member has joined but has no state yet
	}
	seen := visible(v)
	if before, ok := k[v.Index]; ok && before != seen {
		w.fail("%s differs from another member at index %d:%s", m.name, v.Index, differences(seen, before))
	}
	k[v.Index] = seen
}

// checkLoaded compares the state loaded from a checkpoint with the state that was saved.
func (k savedStates) checkLoaded(w *World, m *member) {
	v := m.n.View()
	if before, ok := k[v.Index]; ok {
		w.stats.Seen["loaded checkpoint compared"]++
		if seen := visible(v); seen != before {
			w.fail("%s loaded a state at index %d that differs from the checkpointed state:%s", m.name, v.Index, differences(seen, before))
		}
	}
}

// visible formats everything that a view exposes. Keys and values are represented by a hash.
func visible(v *machine.View) string {
	var b strings.Builder
	fields := reflect.ValueOf(v).Elem()
	for i := range fields.NumField() {
		switch f := fields.Type().Field(i); {
		case !f.IsExported(), f.Name == "KV", f.Name == "Leases":
		case f.Name == "Diverged": // local to the process, not replicated
		case f.Name == "ConfState": // compared by checkMembers; its text form varies
		default:
			fmt.Fprintf(&b, "%s: %+v\n", f.Name, fields.Field(i).Interface())
		}
	}
	v.Leases.Each(func(l lease.Lease) bool {
		fmt.Fprintf(&b, "lease %+v: %q\n", l, v.Leases.Keys(l.ID))
		return true
	})
	hash, compacted, rev, err := v.KV.HashKV(0)
	fmt.Fprintf(&b, "keys: %x, %d to %d, %v", hash, compacted, rev, err)
	return b.String()
}

// differences returns the lines that occur in only one of the two texts.
func differences(got, want string) (d string) {
	for _, side := range []struct{ sign, text, other string }{{"+", got, want}, {"-", want, got}} {
		for line := range strings.Lines(side.text) {
			if !strings.Contains(side.other, line) {
				d += "\n" + side.sign + strings.TrimSpace(line)
			}
		}
	}
	return d
}

// checkOldRevision compares a member's contents at an old revision with the committed history.
// Every revision from the compaction revision on must be intact.
func (t *oracle) checkOldRevision(w *World, m *member) {
	v := m.n.View()
	rev := max(v.KV.CompactRev(), 1)
	if v.Index%32 == 0 {
		rev += int64(v.Index) % (v.KV.Rev() - rev + 1)
	}
	live := 0
	for key := range t.keys {
		if t.at(key, rev) != nil {
			live++
		}
	}
	err := v.KV.RangeEach(mvcc.RangeOptions{Key: []byte{0}, End: []byte{0}, Rev: rev}, func(r mvcc.Record) bool {
		live--
		got := changeOf(r)
		if want := t.at(string(got.key), rev); want == nil || !want.equal(got) {
			w.fail("%s shows %v at revision %d, want %v", m.name, got, rev, want)
			return false
		}
		return true
	})
	if err != nil || live != 0 {
		w.fail("%s lacks %d keys at revision %d, compacted at %d: %v", m.name, live, rev, v.KV.CompactRev(), err)
	}
}

// planAlarm schedules an alarm at a random time and, in half of the runs, its deactivation. It uses
// an unknown alarm type that blocks no requests, so the alarm can stay active for a long time.
func (w *World) planAlarm() {
	rng := rand.New(rand.NewPCG(w.opts.Seed, 0x616c61726d))
	order := func(action pb.AlarmRequest_AlarmAction) func() {
		return func() {
			body, err := proto.Marshal(&pb.AlarmRequest{Action: action, MemberID: 7, Alarm: 7})
			if m := w.members[0]; err == nil && m.up() {
				m.do(m.incarnation, func() { m.proposeEncoded(m.newID(), machine.Alarm, body) })
			}
		}
	}
	w.after(time.Duration(rng.Int64N(int64(10*time.Second))), order(pb.AlarmRequest_ACTIVATE))
	if rng.IntN(2) == 0 {
		w.after(time.Duration(10+rng.Int64N(40))*time.Second, order(pb.AlarmRequest_DEACTIVATE))
	}
}

// startFailingTransfer makes the leader transfer leadership to an unreachable member. During the
// transfer raft drops all proposals, including the leader's own.
func (w *World) startFailingTransfer() {
	l := w.leader()
	if l == nil {
		return
	}
	to := l.n.Step.BestFollower()
	if m := w.memberOf(to); to != 0 && m != nil {
		w.net.links[l.slot][m.slot].cut = true
		l.step(func(s *node.Stepper) { s.TransferLeader(to) })
		w.after(electionTicks*tick, w.net.repair)
	}
}

// leaseCheckpointInterval returns how often remaining TTLs are checkpointed. Every second run uses
// a short interval, because the simulator's leases expire before the default one.
func (w *World) leaseCheckpointInterval() time.Duration {
	return time.Duration(w.opts.Seed%2) * 2 * time.Second
}

// settings returns a member's settings. Each member is configured with a slightly different quota,
// which is too large for any run to reach. All members must use the leader's quota. The differences
// expose a member that uses its own quota instead.
func (w *World) settings(slot int) machine.Settings {
	return machine.Settings{Quota: 1<<30 + int64(slot), MinLeaseTTL: 2, MaxLearners: w.shape.learners}
}
