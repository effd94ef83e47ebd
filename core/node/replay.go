package node

import (
	"math"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
)

// An Observer follows a replay command by command. An error from either method ends the replay
// between two commands.
type Observer interface {
	Before(machine.Encoded) error
	// After is also called for a command that was rejected, even with a fatal error.
	After(machine.Encoded, machine.Result) error
}

// A Replayer applies committed entries outside a member, exactly as a member's [Applier] does.
type Replayer struct{ a Applier }

// NewReplayer returns a Replayer for m. The caller must take m's events and other output.
func NewReplayer(m *machine.Machine) *Replayer {
	return &Replayer{Applier{Machine: m, FirstID: math.MaxUint64, conf: m.Publish().ConfState}}
}

// Apply applies the next entry. After an error, which may be the observer's, the entry has not been
// ended.
func (r *Replayer) Apply(e *raftpb.Entry, o Observer) error {
	r.a.results = r.a.results[:0]
	return r.a.applyEntry(e, new(ApplyDone), o)
}

// observeConfChange reports the command inside cc to o, and calls apply in between.
func observeConfChange(o Observer, cc *raftpb.ConfChangeV2, apply func() machine.Result) error {
	c, err := machine.ParseCommand(cc.GetContext())
	if len(cc.GetContext()) == 0 { // raft's own changes hold no command
		apply()
		return nil
	} else if err != nil {
		return err
	}
	if err := o.Before(c); err != nil {
		return err
	}
	return o.After(c, apply())
}
