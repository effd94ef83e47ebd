package simtest

import (
	"errors"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/files/vfs"
)

// fullStore is a scripted scenario that fills a small quota and then the reserve beyond it. The
// reference model (the specification) has no quota, so it is given only the writes that must
// succeed. If a member accepts any other write, its state no longer matches the model.
type fullStore struct {
	*World
	mode   crashMode
	writes int
}

const (
	smallQuota = 16 << 10
	// Twelve values of this size fit in the part of the reserve that health reports may use.
	// Sixteen fit in the whole reserve.
	largeValue  = 62 << 10
	healthKey   = "/muster/v1/health/default/web/a"
	overrideKey = "/muster/v1/ovr/default/web/a"
)

// await runs the world until done returns true.
func (s *fullStore) await(what string, done func() bool) bool {
	for deadline := s.now + 20*time.Second; s.failure == nil && !done(); s.until(s.now + 10*time.Millisecond) {
		if s.now > deadline {
			s.fail("timed out waiting for %s", what)
		}
	}
	return s.failure == nil
}

// command proposes a command on the leader and requires the given result.
func (s *fullStore) command(what string, want error, send func(l *member, id uint64)) {
	if !s.await("a leader", func() bool { return s.leader() != nil }) {
		return
	}
	l, answered := s.leader(), false
	id := l.newID()
	l.waiting[id] = func(o outcome) {
		answered = true
		if !errors.Is(o.err, want) {
			s.fail("%s: got %v, want %v", what, o.err, want)
		}
	}
	send(l, id)
	s.await(what, func() bool { return answered })
}

func (s *fullStore) put(key string, size int, want error) {
	s.writes++
	req := &pb.PutRequest{Key: []byte(key), Value: fmt.Appendf(nil, "%*d", size, s.writes)}
	s.write(fmt.Sprintf("write %d, to %s", s.writes, key), machine.Put, req, want)
}

func (s *fullStore) write(what string, kind machine.Kind, req proto.Message, want error) {
	s.command(what, want, func(l *member, id uint64) {
		if want == nil {
			l.propose(id, kind, req)
		} else if body, err := proto.Marshal(req); err != nil {
			s.fail("encode %s: %v", what, err)
		} else {
			l.proposeEncoded(id, kind, body)
		}
	})
}

// record writes the record of a vanished service as the leader's sweep does.
func (s *fullStore) record(want error) {
	s.writes++
	put := &pb.TxnRequest{Success: []*pb.RequestOp{putOp([]byte("/muster/vanished/default/web"), fmt.Sprint(s.writes), 0)}}
	req := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: put}}}}
	s.write("a record of the sweep", machine.Txn, req, want)
}

// converge waits until all members have applied all entries and have reached the given feature
// level.
func (s *fullStore) converge(level machine.Level) {
	s.until(s.now + time.Second)
	s.await("the members to agree", func() bool {
		for _, m := range s.members {
			if !m.up() || m.n.View().Index < s.oracle.lastIndex || m.n.View().Level != level {
				return false
			}
		}
		return s.leader() != nil
	})
}

func (s *fullStore) restart(members ...*member) {
	for _, m := range members {
		m.crash(s.mode)
		m.startIn(20 * time.Millisecond)
	}
	s.converge(machine.Latest)
}

func (s *fullStore) play(w *World) {
	s.World = w
	campaign(w)
	s.converge(machine.AutoCompactionLevel - 1)
	s.put("fill", smallQuota-1<<10, nil)
	s.put("more", 4<<10, machine.ErrNoSpace)
	// These writes are rejected, also when the log is replayed after the upgrade.
	s.put(healthKey, 8, machine.ErrNoSpace)
	s.record(machine.ErrNoSpace)
	for _, m := range w.members {
		m.runAs(machine.Latest)
	}
	s.converge(machine.Latest)
	s.command("the retention", nil, func(l *member, id uint64) {
		l.proposeEncoded(id, machine.SetSettings, machine.Settings{AutoCompaction: 1}.Encode())
	})
	for i := range 12 {
		s.put(healthKey, largeValue, nil)
		if i < 8 { // eight values fit in half of the reserve
			s.record(nil)
		} else {
			s.record(machine.ErrNoSpace)
		}
		switch i {
		case 1: // recover from the log
			s.restart(w.members...)
		case 4: // recover from a local checkpoint
			checkpointAll(w)
			s.restart(w.members...)
		case 6: // recover from the leader's checkpoint
			if l := w.leader(); l != nil {
				w.cutOff((l.slot + 1) % len(w.members))
			}
		case 8, 9, 10:
			checkpointAll(w)
		}
	}
	w.net.repair()
	s.converge(machine.Latest)
	s.put(healthKey, largeValue, machine.ErrNoSpace)
	s.put("more", 8, machine.ErrNoSpace)
	for range 4 {
		s.put(overrideKey, largeValue, nil)
	}
	s.put(overrideKey, largeValue, machine.ErrNoSpace)

	s.command("a compaction", nil, func(l *member, id uint64) {
		l.propose(id, machine.Compact, &pb.CompactionRequest{Revision: l.n.View().KV.Rev()})
	})
	s.restart(w.members[0])
	s.put(healthKey, largeValue, nil)
	s.put("more", 8, machine.ErrNoSpace)
	s.converge(machine.Latest)
	for _, m := range w.members {
		if m.up() && m.n.View().Settings.AutoCompaction != 1 {
			w.fail("%s has lost the cluster's auto-compaction setting", m.name)
		}
	}
}

func TestMembersAgreeOnTheReserveAcrossCrashesAndAnUpgrade(t *testing.T) {
	for mode := killed; mode <= crashMode(vfs.CrashTorn); mode++ {
		t.Run(mode.String(), func(t *testing.T) {
			s, shape := fullStore{mode: mode}, small()
			shape.checkpoints, shape.segmentBytes = 0, 256<<10
			w := prepare(t, Options{Seed: 7, Members: 3, Clients: -1, Watchers: -1, Duration: time.Second, shape: shape, script: s.play})
			w.transfer, w.noBreaks = 50*time.Millisecond, true
			w.onMember = func(m *member) {
				m.cfg.Machine.Settings.Quota, m.cfg.Machine.Speaks = smallQuota, machine.AutoCompactionLevel-1
			}
			if err := w.run(); err != nil {
				t.Fatal(err)
			}
			if w.stats.Seen["checkpoint installed"] == 0 {
				t.Errorf("no member was sent a checkpoint: %v", w.stats.Seen)
			}
		})
	}
}
