package node

import (
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/internal/base/simbug"
)

// base holds the state that all components of a Stepper share: raft, the time, the member's role
// and the pending effects. Only the Stepper sets the time and the role. base does not refer to any
// of the components.
type base struct {
	cfg StepperConfig
	r   *replica.Replica
	eff Effects

	now  time.Duration // monotonic, since an arbitrary origin
	wall int64         // Unix nanoseconds, used to timestamp commands

	leader uint64
	term   uint64
	role   raft.StateType
	// established is true if this member is the leader and has applied the first entry of its term.
	established bool
}

func (b *base) done(c Completion) { b.eff.Done = append(b.eff.Done, c) }

func (b *base) send(to uint64, m *Message) {
	b.eff.Send = append(b.eff.Send, Envelope{to, *m})
}

// proposeInternal proposes an internal command and returns its ID. It returns 0 if raft dropped the
// proposal or the cluster's feature level is too low for the command.
func (b *base) proposeInternal(kind machine.Kind, body []byte) uint64 {
	if kind.Since() > b.cfg.View().Level {
		return 0
	}
	return b.proposeCommands(machine.Command{Kind: kind, Body: body})
}

// proposeCommands proposes commands as one entry, without checking their feature level. It returns
// the ID of the first command, or 0 if raft dropped the proposal.
func (b *base) proposeCommands(commands ...machine.Command) uint64 {
	batch := NewBatch(len(commands[0].Body)+64, 0)
	for i := range commands {
		commands[i].ID, commands[i].Member = b.cfg.NextID(), b.cfg.ID
		batch.Add(&commands[i])
	}
	id := commands[0].ID
	if simbug.On(simbug.OldLeaderExpires) && b.leader != 0 && b.role != raft.StateLeader {
		b.send(b.leader, &Message{kind: msgForward, content: &content{seq: b.cfg.NextID(), batch: batch.Data}})
		return id
	}
	batch.stamp(b.wall, b.cfg.ClockSkew)
	if b.r.Propose(batch.Data) != nil {
		return 0
	}
	return id
}

// Effects is the work that the caller of a Stepper must perform. The items of each slice must be
// handled in order.
type Effects struct {
	Append    []*replica.AppendTask
	Apply     []*replica.ApplyTask
	Send      []Envelope
	Snapshots []*raftpb.Message // MsgSnap messages whose checkpoint must be sent
	Done      []Completion
}

func (e *Effects) empty() bool {
	return len(e.Append)+len(e.Apply)+len(e.Send)+len(e.Snapshots)+len(e.Done) == 0
}

func (e *Effects) clear() {
	clear(e.Append)
	clear(e.Apply)
	clear(e.Send)
	clear(e.Snapshots)
	clear(e.Done)
	*e = Effects{e.Append[:0], e.Apply[:0], e.Send[:0], e.Snapshots[:0], e.Done[:0]}
}

// An Envelope is a message and its recipient.
type Envelope struct {
	To  uint64
	Msg Message
}

// A Completion is the outcome of a read or a lease request. With Err set, it can also report that a
// command failed without producing a result.
type Completion struct {
	ID    uint64
	Err   error
	Lease leaseReply
}
