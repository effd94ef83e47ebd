package explain

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace"
)

// A lockBuilder builds a timeline by replaying the changes of a wait queue.
type lockBuilder struct {
	*builder
	queue *WaitQueue
	loss  *Event // the most recent loss or release of the lock
	// semaphore is set if the name has a limit in the end. Its first waiters arrive before that.
	semaphore bool
}

// Lock returns the timeline of a lock, an election or a semaphore. The only error is [ErrLongLine].
func Lock(src Source, name string) (Timeline, error) {
	if src.At.Count(WaitQueueKeys(name)) > maxWaiters {
		return Timeline{}, ErrLongLine
	}
	s := &lockBuilder{builder: newBuilder(src)}
	s.collect(s.At, WaitQueueKeys(name), nil)
	if limit := interval.Point([]byte(name)); s.Readable(limit) && intValue(s.At.Get([]byte(name))) > 0 {
		s.collect(s.At, limit, nil)
		s.semaphore = true
	}
	var err error
	if s.queue, err = ReadWaitQueue(s.moment(s.floor), name, s.Readable); err != nil {
		return Timeline{}, err
	}
	var arrivals []int64
	for _, p := range s.queue.Places {
		arrivals = append(arrivals, p.CreateRevision())
	}
	s.readJournals(arrivals...)
	for _, changes := range s.revisions() {
		s.replay(changes)
	}
	s.summarise()
	return s.finish(), nil
}

// The holder method returns a name for the client that owns a wait queue entry. If the client's
// address is not enough to tell it from other clients on the same host, the result is the entry's
// key. The name of a candidate in an election begins with its value.
func (s *lockBuilder) holder(place mvcc.Record) string {
	name := string(place.Key())
	if _, ok := IsWaiterRecord(place); !ok || s.queue.IsNested(place) {
		return name
	}

	if parseAddress(s.memory.Writes[place.CreateRevision()].Address).Port() != 0 {
		name = cmp.Or(s.memory.Writer(place.CreateRevision()).Client(), name)
	}
	if len(place.Value()) == 0 || (s.semaphore && intValue(place) > 0) {
		return name
	}
	return NameCandidate(place.Value(), name)
}

// NameCandidate names a candidate in an election by its value and, if that is known, its client.
func NameCandidate(value []byte, client string) string {
	if client == "" {
		return phrase.Quote(value)
	}
	return phrase.Quote(value) + " (" + client + ")"
}

// isTimer reports whether a key only keeps the lock taken for "ctl lock --min-hold". No process is
// behind it, and its lease is meant to expire.
func isTimer(place mvcc.Record) bool {
	return bytes.HasSuffix(place.Key(), []byte(keyspace.TimerNonce))
}

// replay applies the changes of one revision.
func (s *lockBuilder) replay(changes []change) {
	l, rev := s.queue, changes[0].rev()
	held, changed := map[string]bool{}, map[string]mvcc.Record{}
	for _, p := range l.Places[:l.Holders()] {
		held[string(p.Key())] = true
	}
	for _, c := range changes {
		changed[c.key()] = c.now
		switch {
		case c.key() == l.Name:
			l.Limit = intValue(c.now)
		case c.deleted() && isTimer(c.now):
			if held[c.key()] {
				s.Events = append(s.Events, s.timerEnd(c))
			}
		case c.deleted() && held[c.key()]:
			e := s.releaseEvent(c)
			s.Events, s.loss = append(s.Events, e), &e
		case strings.HasSuffix(c.key(), keyspace.OverrunNonce), isExitMarker(c.key()): // not a waiter
		case c.deleted():
			s.Events = append(s.Events, s.departure(c))
		case c.old == nil:
			l.Places = append(l.Places, c.now)
		case !bytes.Equal(c.old.Value(), c.now.Value()):
			e := s.event(rev, info, "lock.proclaimed", "holder", s.holder(c.old), "value", c.now.Value())
			s.Events = append(s.Events, e.withDiff(c.old.Value(), c.now.Value()))
		}
	}
	for i, p := range l.Places {
		if now, ok := changed[string(p.Key())]; ok {
			l.Places[i] = now
		}
	}
	l.Places = slices.DeleteFunc(l.Places, func(p mvcc.Record) bool { return p.Version() == 0 })
	holders := l.Holders()
	for i, p := range l.Places {
		switch arrived := p.CreateRevision() == rev; {
		case i < holders && !held[string(p.Key())]:
			e := s.event(rev, good, "lock.acquired", "holder", s.holder(p), "token", p.CreateRevision())
			if isTimer(p) {
				e = s.event(rev, info, "lock.min_hold_began")
			}
			if !arrived {
				// The waiter got the lock through the previous holder's write, so do not show that
				// write's author.
				e.By = nil
			}
			s.Events = append(s.Events, e)
		case arrived && !isTimer(p):
			s.Events = append(s.Events, s.event(rev, info, "lock.queued", "holder", s.holder(p), "ahead", i))
		}
	}
}

// timerEnd returns the event for the deletion of a timer that kept the lock taken.
func (s *lockBuilder) timerEnd(c change) Event {
	if how := s.how(c); how == journal.Expire || how == journal.Unknown {
		return s.event(c.rev(), info, "lock.min_hold_ended")
	}
	return s.event(c.rev(), info, "lock.min_hold_removed")
}

// departure returns the event for the deletion of a waiter's key.
func (s *lockBuilder) departure(c change) Event {
	if s.how(c) == journal.Expire {
		e := s.expiry(c, "lock.wait_expired", "holder", s.holder(c.old))
		e.Level = warn
		return e
	}
	return s.event(c.rev(), info, "lock.gave_up", "holder", s.holder(c.old))
}

// releaseEvent returns the event for the deletion of a holder's key.
func (s *lockBuilder) releaseEvent(c change) Event {
	took, ended, holder := s.memory.Writes[c.old.CreateRevision()], s.memory.Writes[c.rev()], s.holder(c.old)
	if exit, ok := readExit(s.moment(c.rev()-1), c.key()); ok {
		level, kind := warn, "lock.finished"
		switch {
		case exit.End == RunNotStarted:
			return s.event(c.rev(), warn, "lock.not_started", "holder", holder)
		case exit.End == RunStopped:
			level, kind = info, "lock.stopped"
		case ended.How == journal.Expire:
			kind = "lock.finished_unreleased"
		case exit.Code == 0:
			level = good
		}
		return s.event(c.rev(), level, kind, "holder", holder, "code", uint64(exit.Code))
	}
	if ended.How == journal.Expire {
		return s.expiry(c, "lock.expired", "holder", holder)
	}
	level, kind, note := judgeRelease(took, ended)
	e := s.event(c.rev(), level, kind, "holder", holder)
	if note != "" {
		e.note(note)
	}
	return e
}

// judgeRelease describes how a holder's turn ended, given the writes that created and deleted its
// key. The note, if any, says what the writes leave open.
func judgeRelease(took, ended journal.Write) (level, kind, note string) {
	switch compareClients(took, ended) {
	case unknownClient:
		return info, "lock.ended", ""
	case sameConnection:
		return info, "lock.released", "note.same_connection"
	case otherPort:
		if ended.How == journal.Txn {
			// Operators delete or revoke. A transaction from the holder's host and user is as likely
			// to be a release after a reconnection.
			return info, "lock.ended", ""
		}
		note = "note.reconnected"
	case otherHost:
		note = "note.reconnected"
	case otherUser:
	}
	if ended.How == journal.Revoke {
		return bad, "lock.revoked", note
	}
	return bad, "lock.stolen", note
}

// A relation describes how the clients that made two writes are related, according to the journal.
type relation int

const (
	// unknownClient means that the writes may or may not have come from one client. That is so if a
	// write is missing from the journal. It is also so for writes from one user and host that went
	// through different members, through an agent or over HTTP.
	unknownClient relation = iota
	sameConnection
	otherPort // another connection from the same host to the same member
	otherHost
	otherUser
)

func compareClients(a, b journal.Write) relation {
	x, y := parseAddress(a.Address), parseAddress(b.Address)
	switch {
	case a.User != "" && b.User != "" && a.User != b.User:
		return otherUser
	case !x.IsValid() || !y.IsValid():
		return unknownClient
	case x.Addr() != y.Addr():
		return otherHost
	case a.Member != b.Member || x.Port() == 0 || y.Port() == 0:
		return unknownClient
	case x != y:
		return otherPort
	}
	return sameConnection
}

// parseAddress parses a client address from the journal. The port is 0 for an HTTP client and for a
// client of an agent. The result is invalid for a client on a Unix socket or inside the member's
// process.
func parseAddress(s string) netip.AddrPort {
	if host, err := netip.ParseAddr(s); err == nil {
		return netip.AddrPortFrom(host, 0)
	}
	address, _ := netip.ParseAddrPort(s)
	return address
}

func (s *lockBuilder) summarise() {
	l, holders := s.queue, s.queue.Holders()
	waiters := len(slices.DeleteFunc(slices.Clone(l.Places[holders:]), isTimer))
	if holders > 0 && isTimer(l.Places[0]) {
		s.addFinding(s.loss, "lock.min_hold", "name", l.Name, "waiters", waiters)
		return
	}

	for _, p := range l.Places[:min(holders, s.Limit)] {
		s.addFinding(nil, "lock.held",
			"name", l.Name, "holder", s.holder(p), "token", p.CreateRevision(), "waiters", waiters)
	}
	switch {
	case holders == 0 && len(s.Events) == 0 && !s.cut:
		s.addFinding(nil, "lock.unknown", "name", l.Name)
	case holders == 0:
		s.addFinding(s.loss, "lock.free", "name", l.Name)
	case s.loss != nil:
		s.addFinding(s.loss, "lock.previous", "holder", s.loss.Args["holder"])
	}
}
