package simtest

import (
	"errors"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/spec"
)

// A writeChecker compares the fate of each submitted command with spec.Writes.
type writeChecker struct {
	members   map[uint64]*spec.Writes
	abandoned map[commandID]bool
	// inTerm has the commands that were submitted at machine.FailoverSince. An earlier one names no term,
	// so a leader that is elected again may accept it after newer ones.
	inTerm map[commandID]bool
}

func (c *writeChecker) init() {
	c.members, c.abandoned, c.inTerm = map[uint64]*spec.Writes{}, map[commandID]bool{}, map[commandID]bool{}
}

func (c *writeChecker) of(member uint64) *spec.Writes {
	if c.members[member] == nil {
		c.members[member] = new(spec.Writes)
	}
	return c.members[member]
}

func (c *writeChecker) submit(m *member, id uint64) {
	c.of(m.id).Submit(id)
	c.inTerm[commandID{m.id, id}] = m.n.View().Level >= machine.FailoverSince
}

// abandon makes the caller of a request stop waiting.
func (m *member) abandon(id uint64) {
	delete(m.waiting, id)
	m.w.writes.of(m.id).Abandon(id)
	m.w.writes.abandoned[commandID{m.id, id}] = true
}

// waits reports whether the caller of a command has not abandoned it.
func (m *member) waits(id uint64) bool { return !m.w.writes.abandoned[commandID{m.id, id}] }

// completed checks an outcome that a member reports without applying the command.
func (c *writeChecker) completed(m *member, done node.Completion) {
	if !neverHappened(done.Err) {
		return
	}
	if err := c.of(m.id).Refuse(done.ID); err != nil {
		m.w.fail("command %d of %s: %v", done.ID, m.name, err)
	}
}

// applied checks a command of the committed log. A member may replace an abandoned one with a Noop.
func (c *writeChecker) applied(w *World, command *machine.Encoded) {
	id := commandID{command.Member, command.ID}
	err := c.of(id.member).Apply(id.id)
	if errors.Is(err, spec.ErrUndoesNewer) && (command.Kind == machine.Noop || !c.inTerm[id]) {
		return
	}
	if err != nil {
		w.fail("command %d of member %x: %v", id.id, id.member, err)
	}
}
