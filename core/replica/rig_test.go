package replica

import (
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// The type disk holds the part of a node's state that survives a crash.
type disk struct {
	start   Position
	entries []*raftpb.Entry
	hard    *raftpb.HardState
	conf    *raftpb.ConfState // configuration as of the applied index
	applied uint64
}

func (d *disk) last() uint64 { return d.start.Index + uint64(len(d.entries)) }

// write performs an append task as core/node does.
func (d *disk) write(t *AppendTask) {
	if t.HardState != nil {
		d.hard = proto.CloneOf(t.HardState)
	}
	if s := t.Snapshot; s != nil {
		md := s.GetMetadata()
		d.start, d.entries, d.conf, d.applied = Position{md.GetIndex(), md.GetTerm()}, nil, md.GetConfState(), md.GetIndex()
	}
	if len(t.Entries) > 0 {
		keep := t.Entries[0].GetIndex() - d.start.Index - 1
		d.entries = append(slices.Clone(d.entries[:keep]), t.Entries...)
	}
}

// node is one replica with a simulated disk and state machine, driven by the test.
type node struct {
	*Replica
	t    testing.TB
	disk disk

	appends []*AppendTask // issued and not yet written
	applies []*ApplyTask  // issued and not yet applied
	out     []*raftpb.Message
	reads   []raft.ReadState
	syncs   int // number of writes that needed a sync

	next    uint64   // index that the next entry to apply must have
	applied []string // index and data of the applied entries
}

func (n *node) IsLeader() bool { return n.Role() == raft.StateLeader }

// boot starts a replica from its disk.
func boot(t testing.TB, id uint64, d disk, change ...func(*Config)) *node {
	t.Helper()
	// Raise the commit index to at least the applied index, as core/node does.
	if d.hard != nil && d.hard.GetCommit() < d.applied {
		d.hard = proto.CloneOf(d.hard)
		d.hard.Commit = &d.applied
	}
	n := &node{t: t, disk: d, next: d.applied + 1}
	c := Config{
		ID: id, HardState: d.hard, ConfState: d.conf, Start: d.start, Entries: slices.Clone(d.entries), Applied: d.applied,
		Snapshot: func() (*raftpb.Snapshot, error) { return n.snapshot(), nil },
	}
	for _, f := range change {
		f(&c)
	}
	r, err := New(c)
	if err != nil {
		t.Fatal(err)
	}
	n.Replica = r
	return n
}

// fresh returns the disk of an initial member of a cluster with the given voters.
func fresh(voters ...uint64) disk {
	one := uint64(1)
	return disk{
		start: Position{1, 1}, applied: 1, conf: &raftpb.ConfState{Voters: voters},
		hard: &raftpb.HardState{Term: &one, Commit: &one},
	}
}

// snapshot returns the metadata of the current state.
func (n *node) snapshot() *raftpb.Snapshot {
	index := n.next - 1
	term := n.TermAt(index)
	return &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: &index, Term: &term, ConfState: n.disk.conf}}
}

// collect processes all pending Ready values of the replica and checks their invariants.
func (n *node) collect() {
	n.t.Helper()
	for n.HasReady() {
		out := n.Ready()
		if out.Append != nil {
			n.appends = append(n.appends, out.Append)
		}
		if t := out.Apply; t != nil {
			for _, e := range t.Entries {
				if i := e.GetIndex() - n.disk.start.Index; e.GetIndex() > n.disk.last() || i > 0 && n.disk.entries[i-1].GetTerm() != e.GetTerm() {
					n.t.Fatalf("member %d may apply entry %d, its disk ends at %d", n.id, e.GetIndex(), n.disk.last())
				}
			}
			n.applies = append(n.applies, t)
		}
		for _, m := range out.Messages {
			n.mayBeSent(m)
		}
		n.out = append(n.out, out.Messages...)
		n.reads = append(n.reads, out.Reads...)
		if !out.More && n.HasReady() {
			n.t.Fatalf("member %d had pending work although More was false: %+v", n.id, n.Ready())
		}
	}
}

// mayBeSent fails the test if m acknowledges entries or a vote that are not on disk.
func (n *node) mayBeSent(m *raftpb.Message) {
	n.t.Helper()
	switch m.GetType() {
	case raftpb.MessageType_MsgAppResp:
		if !m.GetReject() && m.GetIndex() > n.disk.last() {
			n.t.Fatalf("member %d acknowledges entry %d, its disk ends at %d", n.id, m.GetIndex(), n.disk.last())
		}
	case raftpb.MessageType_MsgVoteResp:
		if !m.GetReject() && (n.disk.hard.GetTerm() != m.GetTerm() || n.disk.hard.GetVote() != m.GetTo()) {
			n.t.Fatalf("member %d votes for %d in term %d, but its disk has %v", n.id, m.GetTo(), m.GetTerm(), n.disk.hard)
		}
	}
}

// write performs the oldest append task, and returns false if there is none.
func (n *node) write() bool {
	n.t.Helper()
	if len(n.appends) == 0 {
		return false
	}
	t := n.appends[0]
	n.appends = n.appends[1:]
	n.disk.write(t)
	if t.NeedsSync() {
		n.syncs++
	}
	msgs, restore := n.Appended(t)
	if (restore != nil) != (t.Snapshot != nil) {
		n.t.Fatalf("restore %v after a write with checkpoint %v", restore, t.Snapshot)
	}
	if restore != nil {
		n.applies = append(n.applies, restore)
	}
	for _, m := range msgs {
		n.mayBeSent(m)
	}
	n.out = append(n.out, msgs...)
	n.collect()
	return true
}

// apply performs the oldest apply task, and returns false if there is none.
func (n *node) apply() bool {
	n.t.Helper()
	if len(n.applies) == 0 {
		return false
	}
	t := n.applies[0]
	n.applies = n.applies[1:]
	if t.Restore != nil {
		md := t.Restore.GetMetadata()
		n.applied = append(n.applied, fmt.Sprintf("restore %d", md.GetIndex()))
		n.next, n.disk.conf = md.GetIndex()+1, md.GetConfState()
	}
	for _, e := range t.Entries {
		if e.GetIndex() != n.next {
			n.t.Fatalf("member %d is to apply entry %d after %d", n.id, e.GetIndex(), n.next-1)
		}
		n.next++
		n.applied = append(n.applied, fmt.Sprintf("%d %s", e.GetIndex(), n.applyEntry(e)))
	}
	n.disk.applied = max(n.disk.applied, n.next-1)
	n.Applied(t)
	n.collect()
	return true
}

func (n *node) applyEntry(e *raftpb.Entry) string {
	n.t.Helper()
	var cc raftpb.ConfChangeI
	switch e.GetType() {
	case raftpb.EntryType_EntryNormal:
		return string(e.GetData())
	case raftpb.EntryType_EntryConfChange:
		cc = new(raftpb.ConfChange)
	default:
		cc = new(raftpb.ConfChangeV2)
	}
	if err := proto.Unmarshal(e.GetData(), cc.(proto.Message)); err != nil {
		n.t.Fatal(err)
	}
	n.disk.conf = n.ApplyConfChange(cc)
	return "conf"
}

// work performs all pending tasks.
func (n *node) work() {
	n.t.Helper()
	n.collect()
	for n.write() || n.apply() {
	}
}

// cluster is a set of nodes and the messages between them.
type cluster struct {
	t     testing.TB
	nodes map[uint64]*node
	// snaps holds the messages that announce a checkpoint. The test must deliver them itself.
	snaps []*raftpb.Message
}

func newCluster(t testing.TB, ids ...uint64) *cluster {
	t.Helper()
	c := &cluster{t: t, nodes: map[uint64]*node{}}
	for _, id := range ids {
		c.nodes[id] = boot(t, id, fresh(ids...))
	}
	return c
}

// elect makes a member the leader.
func (c *cluster) elect(id uint64) *node {
	c.t.Helper()
	n := c.nodes[id]
	if err := n.Campaign(); err != nil {
		c.t.Fatal(err)
	}
	c.settle()
	if !n.IsLeader() || n.Leader() != id {
		c.t.Fatalf("member %d was not elected", id)
	}
	return n
}

// settle delivers messages and performs tasks until none is left.
func (c *cluster) settle() {
	c.t.Helper()
	for again := true; again; {
		again = false
		for _, id := range c.ids() {
			n := c.nodes[id]
			n.work()
			out := n.out
			n.out = nil
			for _, m := range out {
				again = true
				if m.GetType() == raftpb.MessageType_MsgSnap {
					n.PinSnapshot(m.GetTo(), m.GetSnapshot().GetMetadata().GetIndex())
					c.snaps = append(c.snaps, m)
				} else if to := c.nodes[m.GetTo()]; to != nil {
					to.Step(m)
					to.collect()
				}
			}
		}
	}
}

func (c *cluster) ids() []uint64 {
	var ids []uint64
	for id := range c.nodes {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}
