package node

import (
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
)

// proposeRemaining records the remaining time of the leases that are due, so that it survives elections.
func (l *leases) proposeRemaining() {
	if l.established && l.pendingCheckpoint == 0 {
		l.writeRemaining(l.lessor.Checkpoints(l.clock(l.now), maxCheckpointsPerTick))
	}
}

// clearRemaining proposes to clear the recorded times that hold up renewals, and reports whether it has.
// While another command is pending, the renewals wait for that one, and then ask again.
func (l *leases) clearRemaining() bool {
	records := l.toClear
	l.toClear = nil
	return l.pendingCheckpoint == 0 && l.writeRemaining(records)
}

// writeRemaining proposes one command for all records, and reports whether it has.
func (l *leases) writeRemaining(records []lease.Lease) bool {
	if len(records) == 0 {
		return false
	}
	var body []byte
	for _, r := range records {
		body = append(body, machine.EncodeLeaseCheckpoint(r.ID, r.Remaining)...) // a repeated field
	}

	l.pendingCheckpoint, l.checkpointing = l.proposeInternal(machine.LeaseCheckpoint, body), records
	if l.pendingCheckpoint == 0 {
		l.endCheckpoint()
	}
	return l.pendingCheckpoint != 0
}

// endCheckpoint records that the pending command was applied or dropped.
func (l *leases) endCheckpoint() {
	for _, r := range l.checkpointing {
		l.lessor.CheckpointDone(r.ID)
	}
	l.pendingCheckpoint, l.checkpointing = 0, nil
}
