package history

import (
	"slices"
	"strings"
)

// An ownCommand is a command that this member has proposed, and whose caller has not yet supplied its
// address. The caller can do so only after the command has been applied and its events queued.
type ownCommand struct {
	events  []Event
	flushed bool
}

// Attribute adds the client's address to the events of a command that this member has just proposed.
func (l *Log) Attribute(command uint64, address string) {
	if l == nil || !l.unattributed.Load() {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	own := l.mu.own[command]
	delete(l.mu.own, command)
	l.unattributed.Store(len(l.mu.own) > 0)
	if own == nil || address == "" {
		return
	}

	for _, e := range own.events {
		if strings.HasPrefix(address, "in-process:") {
			e.User, e.Automatic = "", true
		} else {
			e.From = address
		}
		l.replaceLocked(e)
	}
}

// replaceLocked replaces the queued version of an event. If that has been written, it queues the event
// again, because a later line replaces an earlier one.
func (l *Log) replaceLocked(e Event) {
	waiting := l.mu.queue[e.Kind][l.mu.taken[e.Kind]:]
	for i, old := range slices.Backward(waiting) {
		if old.ID == e.ID {
			waiting[i] = e.bounded()
			return
		}
	}
	l.enqueueLocked(e)
}

// ageOwnLocked forgets the commands that the previous flush has seen too, because a command may have
// no caller. It reports whether any remain.
func (l *Log) ageOwnLocked() bool {
	for id, own := range l.mu.own {
		if own.flushed {
			delete(l.mu.own, id)
		}
		own.flushed = true
	}
	l.unattributed.Store(len(l.mu.own) > 0)
	return len(l.mu.own) > 0
}
