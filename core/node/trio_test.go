package node

import (
	"errors"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/replica"
)

// trio is a cluster of three or more steppers in one goroutine. Messages are encoded and delivered
// without delay, and disk writes finish immediately.
type trio struct {
	t     testing.TB
	size  uint64
	steps map[uint64]*Stepper
	apps  map[uint64]*Applier
	views map[uint64]*machine.View
	wire  []frame
	cut   map[[2]uint64]bool         // {from, to} pairs whose messages are lost
	down  func(from, to uint64) bool // reports whether the sender knows that a link is down
	lose  func(from uint64, e Envelope) bool
	slow  uint64 // ID of a member that has stopped applying entries
	late  []*replica.ApplyTask
	hung  map[uint64]bool // members whose disks hang
	queue map[uint64][]*replica.AppendTask
	now   time.Duration
	epoch time.Duration // the wall-clock time at which the field now was 0
	ids   uint64

	results map[uint64]machine.Result // by command id
	done    map[uint64]Completion     // by ticket
	sent    func(from uint64, e Envelope)
}

// frame is a message in transit.
type frame struct {
	from, to uint64
	bytes    []byte
}

func newTrio(t testing.TB) *trio {
	t.Helper()
	return newGroup(t, 3)
}

func newGroup(t testing.TB, size uint64, tune ...func(*StepperConfig)) *trio {
	t.Helper()
	return newGroupOf(t, numbered(size), tune...)
}

// numbered returns unnamed voters with IDs from 1 to size.
func numbered(size uint64) (members []membership.Member) {
	for id := range size {
		members = append(members, membership.Member{ID: id + 1, PeerURLs: []string{"http://" + formatID(id+1)}})
	}
	return members
}

func newGroupOf(t testing.TB, members []membership.Member, tune ...func(*StepperConfig)) *trio {
	t.Helper()
	c := unelectedGroup(t, members, tune...)
	c.steps[1].Campaign()
	c.settle()
	if c.steps[1].Role() != raft.StateLeader {
		t.Fatal("member 1 was not elected")
	}
	return c
}

func unelectedGroup(t testing.TB, members []membership.Member, tune ...func(*StepperConfig)) *trio {
	t.Helper()
	c := &trio{
		t: t, size: uint64(len(members)), hung: map[uint64]bool{}, queue: map[uint64][]*replica.AppendTask{}, steps: map[uint64]*Stepper{}, apps: map[uint64]*Applier{}, views: map[uint64]*machine.View{}, cut: map[[2]uint64]bool{},
		results: map[uint64]machine.Result{}, done: map[uint64]Completion{}, sent: func(uint64, Envelope) {}, down: func(uint64, uint64) bool { return false },
		lose: func(uint64, Envelope) bool { return false },
	}
	for id := range c.size {
		c.start(id+1, members, tune...)
	}
	return c
}

func (c *trio) start(id uint64, members []membership.Member, tune ...func(*StepperConfig)) {
	c.t.Helper()
	m, err := machine.New(machine.Config{Speaks: nextLevel}, members...)
	if err != nil {
		c.t.Fatal(err)
	}
	p := datadir.FirstPosition
	m.EndEntry(p.Index, p.Term)
	c.views[id] = m.Publish()
	r, err := replica.New(replica.Config{
		ID: id, HardState: hardStateAtLeast(nil, p), ConfState: c.views[id].ConfState, Start: replica.Position(p), Applied: p.Index,
		Snapshot: func() (*raftpb.Snapshot, error) { return nil, raft.ErrSnapshotTemporarilyUnavailable },
	})
	if err != nil {
		c.t.Fatal(err)
	}
	c.apps[id] = &Applier{Machine: m, Hub: discardHub{}, Self: id, Publish: func(v *machine.View) { c.views[id] = v }}
	cfg := StepperConfig{
		ID: id, Replica: r, View: func() *machine.View { return c.views[id] }, NextID: c.nextID, ElectionTimeout: time.Second,
	}
	for _, change := range tune {
		change(&cfg)
	}
	c.steps[id] = NewStepper(cfg)
	c.steps[id].SetTime(c.now, 1)
}

func (c *trio) nextID() uint64 { c.ids++; return c.ids }

// tick advances all members by 100 ms.
func (c *trio) tick() {
	c.now += 100 * time.Millisecond
	for id := range c.size {
		c.steps[id+1].SetTime(c.now, int64(c.epoch+c.now))
		c.steps[id+1].Tick()
	}
	c.settle()
}

// settle processes effects and messages until none is left.
func (c *trio) settle() {
	c.t.Helper()
	for c.hop() {
	}
}

// hop processes each member's effects and delivers the messages in transit. It returns false if
// there was nothing to do.
func (c *trio) hop() (did bool) {
	c.t.Helper()
	for id := range c.size {
		did = c.dispatchEffects(id+1) || did
	}
	wire := c.wire
	c.wire = nil
	for _, f := range wire {
		did = true
		if !c.cut[[2]uint64{f.from, f.to}] {
			c.deliver(f)
		}
	}
	return did
}

func (c *trio) deliver(f frame) {
	c.t.Helper()
	m, err := DecodeMessage(f.bytes)
	if err != nil {
		c.t.Fatalf("member %d sent %x: %v", f.from, f.bytes, err)
	}
	c.steps[f.to].Receive(f.from, m)
}

func (c *trio) dispatchEffects(id uint64) (did bool) {
	c.t.Helper()
	s := c.steps[id]
	eff := s.Take()
	for _, e := range eff.Send {
		if c.down(id, e.To) {
			s.Unsent(&e)
			continue
		}
		c.sent(id, e)
		if c.lose(id, e) {
			continue
		}
		b, err := e.Msg.AppendTo(nil)
		if err != nil {
			c.t.Fatal(err)
		}
		c.wire = append(c.wire, frame{id, e.To, b})
	}
	for _, d := range eff.Done {
		c.done[d.ID] = d
	}
	if c.hung[id] {
		c.queue[id] = append(c.queue[id], eff.Append...)
		eff.Append = nil
	}
	for _, t := range eff.Append {
		s.Appended(t)
	}
	if id == c.slow {
		c.late = append(c.late, eff.Apply...)
		eff.Apply = nil
	}
	for _, t := range eff.Apply {
		c.apply(id, t)
	}
	return len(eff.Append)+len(eff.Apply)+len(eff.Send)+len(eff.Done) > 0
}

func (c *trio) apply(id uint64, t *replica.ApplyTask) {
	c.t.Helper()
	done, results, err := c.apps[id].Run(t)
	if err != nil {
		c.t.Fatalf("member %d: apply: %v", id, err)
	}
	for _, r := range results {
		c.results[r.ID] = r
	}
	c.steps[id].ApplyFinished(done)
}

// put proposes a put at a member and returns its id.
func (c *trio) put(at uint64, body []byte) uint64 { return c.putBy(time.Hour, at, body) }

func (c *trio) putBy(deadline time.Duration, at uint64, body []byte) uint64 {
	return c.command(deadline, at, machine.Put, body)
}

func (c *trio) command(deadline time.Duration, at uint64, kind machine.Kind, body []byte) uint64 {
	b := NewBatch(64, deadline)
	id := c.nextID()
	b.Add(&machine.Command{Kind: kind, ID: id, Member: at, Body: body})
	c.steps[at].Submit(b)
	return id
}

// grant creates a lease with a TTL in seconds.
func (c *trio) grant(id, ttl int64) {
	c.t.Helper()
	body, err := proto.Marshal(&pb.LeaseGrantRequest{ID: id, TTL: ttl})
	if err != nil {
		c.t.Fatal(err)
	}
	granted := c.command(time.Hour, 1, machine.LeaseGrant, body)
	c.settle()
	if res, ok := c.results[granted]; !ok || res.Err != nil {
		c.t.Fatalf("granting lease %d: %+v, %t", id, res, ok)
	}
}

func (c *trio) renew(at uint64, lease int64) (ticket uint64) {
	ticket = c.nextID()
	c.steps[at].Renew(ticket, lease)
	return ticket
}

// do commits a request through member 1.
func (c *trio) do(kind machine.Kind, r proto.Message) {
	body, err := proto.Marshal(r)
	if err != nil {
		c.t.Fatal(err)
	}
	c.propose(kind, body)
}

// isolate drops all messages to and from the given members, replacing any earlier partition.
func (c *trio) isolate(ids ...uint64) {
	c.lose = func(from uint64, e Envelope) bool { return slices.Contains(ids, from) || slices.Contains(ids, e.To) }
}

// drop drops all raft messages of one type, replacing any earlier filter.
func (c *trio) drop(typ raftpb.MessageType) {
	c.lose = func(_ uint64, e Envelope) bool { return e.Msg.Raft != nil && e.Msg.Raft.GetType() == typ }
}

// elect transfers leadership to a member.
func (c *trio) elect(id uint64) {
	c.t.Helper()
	c.steps[c.steps[id].Leader()].TransferLeader(id)
	c.settle()
	if c.steps[id].Role() != raft.StateLeader {
		c.t.Fatalf("member %d was not elected", id)
	}
}

// overthrow cuts member 1 off until the others have elected a new leader.
func (c *trio) overthrow() {
	for c.isolate(1); c.steps[2].Leader() <= 1; {
		c.tick()
	}
	c.isolate()
	c.ticks(2)
}

// wake resumes the slow member and all hung disks.
func (c *trio) wake() {
	for _, t := range c.late {
		c.apply(c.slow, t)
	}
	c.slow, c.late = 0, nil
	for id, tasks := range c.queue {
		for _, t := range tasks {
			c.steps[id].Appended(t)
		}
	}
	clear(c.hung)
	clear(c.queue)
	c.settle()
}

// want runs the cluster until it is idle and checks the outcome of a request. Pass errNotYet to
// check that the request is still pending.
func (c *trio) want(id uint64, want error) {
	c.t.Helper()
	c.settle()
	got := errNotYet
	if d, ok := c.done[id]; ok {
		got = d.Err
	} else if r, ok := c.results[id]; ok {
		got = r.Err
	}
	if !errors.Is(got, want) {
		c.t.Fatalf("at %v the caller got %v, want %v", c.now, got, want)
	}
}

// hashes returns the members' running hashes, which must be equal.
func (c *trio) hashes() []uint64 {
	var hs []uint64
	for id := range c.size {
		hs = append(hs, c.views[id+1].Hash)
	}
	slices.Sort(hs)
	return slices.Compact(hs)
}

// A write of many megabytes can take longer than an election timeout to transmit, and the sender's
// heartbeats are queued behind it.
func TestLargeMessageProgressCountsAsHeartbeat(t *testing.T) {
	c := newTrio(t)
	c.tick()
	term := c.steps[1].Term()
	for _, from := range []uint64{2, 3} {
		c.cut[[2]uint64{1, from}], c.cut[[2]uint64{from, 1}] = true, true
	}
	for range 40 {
		c.steps[2].ReportActive(1)
		c.steps[3].ReportActive(1)
		c.steps[1].ReportActive(2)
		c.tick()
	}
	if c.steps[1].Role() != raft.StateLeader || c.steps[1].Term() != term {
		t.Errorf("in term %d member 1 is %v", c.steps[1].Term(), c.steps[1].Role())
	}
	for range 40 {
		c.tick()
	}
	if l := c.steps[2].Leader(); l == 1 {
		t.Error("the member is still the leader after messages stopped arriving")
	}
}
