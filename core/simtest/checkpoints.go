package simtest

import (
	"bytes"
	"context"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/snapshot"
)

// checkpoint saves the current view after a random delay, during which more entries may be applied.
func (m *member) checkpoint() {
	v, life := m.n.View(), m.incarnation
	m.w.after(m.w.between(0, 50*time.Millisecond), func() { m.do(life, func() { m.save(v) }) })
}

// save writes a checkpoint and releases the log entries that the checkpoint includes. The member
// keeps running if the checkpoint fails, but not if the log fails.
func (m *member) save(v *machine.View) {
	m.w.stats.Seen["checkpoint"]++
	m.w.note('p', m.slot, nil)
	m.w.saved.record(m.w, m, v)
	before := m.n.Checkpoints.Oldest()
	err := m.n.Save(context.Background(), v, nil)
	if err != nil && !m.dead {
		m.w.stats.Seen["checkpoint failed"]++
		if !m.disk.faulted {
			m.w.fail("%s: checkpoint: %v", m.name, err)
		}
		return
	}
	m.needsSpare = m.n.Checkpoints.NeedsSpare() || m.needsSpare && m.disk.damaged
	if m.n.Checkpoints.Oldest() != before && v.Index > m.installed {
		m.savesSince++
	}
	if err == nil && !m.writing {
		err = m.n.ReleaseLog()
	}
	if err != nil {
		m.die(err)
	}
}

func (m *member) sendSnapshot(announce *raftpb.Message) {
	r, life := m.dial(announce.GetTo()), m.incarnation
	report := func(ok bool) {
		m.do(life, func() { m.step(func(s *node.Stepper) { s.SnapshotSent(announce.GetTo(), ok) }) })
	}
	v := m.n.Offered(announce)
	if v == nil || r == nil {
		m.w.after(time.Millisecond, func() { report(false) })
		return
	}
	m.w.stats.Seen["checkpoint sent"]++
	takes := m.w.between(5*time.Millisecond, 800*time.Millisecond)
	if m.w.transfer != 0 {
		takes = m.w.transfer
	}
	m.w.after(takes, func() {
		from := m.id
		if l := m.w.net.links[m.slot][r.slot]; l.cut || m.w.chance(l.drop) || !r.up() || r.w.now < r.pausedUntil || m.incarnation != life || !m.up() || !r.admits(m.id, m.known.self) {
			report(false)
			return
		}
		m.w.saved.record(m.w, m, v)
		var body bytes.Buffer
		if err := snapshot.Write(&body, v); err != nil {
			m.w.fail("write a checkpoint for %s: %v", r.name, err)
			return
		}
		ok := r.install(from, announce, body.Bytes())
		report(ok)
	})
}

// install stores a checkpoint from a peer and reports whether it succeeded.
func (m *member) install(from uint64, announce *raftpb.Message, body []byte) bool {
	m.w.note('i', m.slot, body)
	isNew := !m.n.Has(announce)
	if isNew {
		m.savesSince = 0
	}
	if !m.w.noBreaks && m.w.chance(0.1) {
		body = body[:m.w.rng.IntN(len(body))] // the connection broke
	}
	err := m.n.Install(context.Background(), announce, bytes.NewReader(body))
	switch {
	case err != nil && m.dead:
		m.die(err)
	case err == nil:
		m.w.stats.Seen["checkpoint received"]++
		if isNew {
			m.installed = announce.GetSnapshot().GetMetadata().GetIndex()
		}
		if f := m.w.onInstall; f != nil {
			f(m)
		}
		if m.up() {
			m.step(func(s *node.Stepper) { s.Receive(from, node.RaftMessage(announce)) })
		}
	}
	return err == nil
}
