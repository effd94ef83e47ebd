package member

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
)

// shortDelay is the longest lock delay that passes before its key is freed, rather than after. The
// clients that the freeing wakes then find the key available. Patroni asks for 1 ms.
const shortDelay = 10 * time.Millisecond

// sessionState holds what the leader has read of the sessions and locks. Its methods do no I/O and
// read no clock. Its maps are keyed by the full keys of the records.
type sessionState struct {
	rev int64 // the last revision whose events were read
	// holders maps each lock record to the session that it names, or to "". held is the inverse.
	holders map[string]string
	held    map[string]map[string]bool
	// pending holds the records that may need a change.
	pending map[string]*pendingRecord
	due     time.Time // when to plan even without an event; zero if there is no such time

	usage sessionUsage

	bound map[string]*boundSession // the sessions that have checks
	// judged is the snapshot in which the checks were last examined. They are examined again at
	// judgeAt, if that is set, or when there is another snapshot, but never before restUntil.
	judged             *catalog.Snapshot
	judgeAt, restUntil time.Time
}

type pendingRecord struct {
	notBefore time.Time
	// timed is the revision of the lock record whose delay ends at notBefore, or has ended.
	timed int64
}

func newSessionState(v *machine.View) *sessionState {
	s := &sessionState{}
	s.load(v)
	return s
}

func (s *sessionState) load(v *machine.View) {
	*s = sessionState{
		rev: v.KV.Rev(), holders: map[string]string{}, held: map[string]map[string]bool{},
		pending: map[string]*pendingRecord{}, bound: map[string]*boundSession{}, usage: newSessionUsage(),
	}
	for _, prefix := range []string{keyspace.ConsulSessions, keyspace.ConsulLocks} {
		key, end := prefixRange(prefix)
		var records []mvcc.Record
		// Reading the view's own revision cannot fail.
		_ = v.KV.RangeEach(mvcc.RangeOptions{Key: key, End: end}, func(r mvcc.Record) bool {
			records = append(records, r)
			return true
		})
		// Load the oldest first, so that it is a user's newest sessions that exceed the limit.
		slices.SortFunc(records, func(a, b mvcc.Record) int { return cmp.Compare(a.CreateRevision(), b.CreateRevision()) })
		for _, r := range records {
			s.reload(v, string(r.Key()))
		}
	}
}

// follow reads the events up to v's revision.
func (s *sessionState) follow(v *machine.View) {
	if s.rev == v.KV.Rev() {
		return
	}
	err := v.KV.Events(s.rev+1, v.KV.Rev(), func(e mvcc.Event) bool {
		switch key := e.KV.Key(); {
		case bytes.HasPrefix(key, []byte(keyspace.ConsulSessions)), bytes.HasPrefix(key, []byte(keyspace.ConsulLocks)):
			s.reload(v, string(key))
		case e.Delete && len(s.holders) > 0:
			record := keyspace.ConsulLocks + string(key)
			if _, ok := s.holders[record]; ok {
				s.examine(record)
			}
		}
		return true
	})
	s.rev = v.KV.Rev()
	if err != nil { // the events were compacted
		s.load(v)
	}
}

// examine makes a record pending. It does not cut short a delay.
func (s *sessionState) examine(record string) {
	if s.pending[record] == nil {
		s.pending[record] = &pendingRecord{}
	}
}

// postpone keeps a record whose change was refused from being planned until the given time.
func (s *sessionState) postpone(record string, until time.Time) {
	s.examine(record)
	s.pending[record].notBefore = until
}

// reload updates the state from the current value of a session or lock record.
func (s *sessionState) reload(v *machine.View, record string) {
	s.pending[record] = &pendingRecord{}
	if !strings.HasPrefix(record, keyspace.ConsulLocks) {
		s.usage.reload(v, record)
		s.reloadChecks(v, record)
		for lock := range s.held[record] {
			s.examine(lock)
		}
		return
	}
	if session := s.holders[record]; session != "" {
		delete(s.held[session], record)
		if len(s.held[session]) == 0 {
			delete(s.held, session)
			s.examine(session)
		}
	}
	delete(s.holders, record)
	r, ok := v.KV.Get([]byte(record))
	if !ok || !isConsulKey(record[len(keyspace.ConsulLocks):]) {
		delete(s.pending, record)
		return
	}
	session := ""
	if l, err := consulstate.DecodeLock(r.Value(), r.ModRevision()); err == nil && l.Session != "" {
		session = keyspace.ConsulSessions + l.Session
		if s.held[session] == nil {
			s.held[session] = map[string]bool{}
		}
		s.held[session][record] = true
	}
	s.holders[record] = session
}

// isConsulKey reports whether Consul's API can name the key. The leader writes as root, so a lock
// record must not direct it to any other key.
func isConsulKey(key string) bool { return key != "" && key[0] != '/' }

// plan returns the changes to make, except for those of planFailing. A change that is not made is
// planned again in the next round.
func (s *sessionState) plan(v *machine.View, now time.Time) (changes []reapChange) {
	s.due = time.Time{}
	for record, p := range s.pending {
		if len(changes) == maxReaperChanges {
			break
		}
		if !now.Before(p.notBefore) {
			if c, ok := s.planRecord(v, record, p, now); ok {
				changes = append(changes, c)
				continue
			}
		}
		if now.Before(p.notBefore) {
			s.wakeAt(p.notBefore)
		} else {
			delete(s.pending, record)
		}
	}
	return changes
}

func (s *sessionState) wakeAt(t time.Time) {
	if s.due.IsZero() || t.Before(s.due) {
		s.due = t
	}
}

// planRecord returns the change that a record needs now, if any. It sets p.notBefore if the record
// will need one later.
func (s *sessionState) planRecord(v *machine.View, record string, p *pendingRecord, now time.Time) (reapChange, bool) {
	r, ok := v.KV.Get([]byte(record))
	if !ok {
		return reapChange{}, false
	}
	rev := r.ModRevision()
	key, isLock := strings.CutPrefix(record, keyspace.ConsulLocks)
	if !isLock {
		// The client that destroys a session takes the deletion as a sign that the keys are free.
		return deleteRecord(record, rev), s.usage.excess[record] || hasEnded(v, record) && len(s.held[record]) == 0
	}
	var create int64
	if kv, ok := v.KV.Get([]byte(key)); ok {
		create = kv.CreateRevision()
	}
	stored, err := consulstate.DecodeLock(r.Value(), rev)
	if err != nil {
		return deleteRecord(record, rev), create == 0 || !errors.Is(err, consulstate.ErrNewerFormat)
	}
	l := stored.For(create)
	l.Delay = min(l.Delay, consulstate.MaxLockDelay)
	switch {
	case l.Delayed && !p.hasWaited(rev, l.Delay, now):
		return reapChange{}, false
	case l.Delayed && l.Index > 0:
		return putRecord(record, rev, consulstate.Lock{Index: l.Index, Create: l.Create}), true
	case l.Delayed, stored.Create != create:
		return deleteRecord(record, rev), true
	case l.Session == "" || !hasEnded(v, keyspace.ConsulSessions+l.Session):
		return reapChange{}, false
	case l.Delay > shortDelay:
		return freeKey(v, key, rev, l), true
	}
	waited := p.hasWaited(rev, l.Delay, now)
	l.Delay = 0
	return freeKey(v, key, rev, l), waited
}

// hasWaited reports whether the delay has passed since the first call for the revision rev.
func (p *pendingRecord) hasWaited(rev int64, delay time.Duration, now time.Time) bool {
	if p.timed != rev {
		p.timed, p.notBefore = rev, now.Add(delay)
	}
	return !now.Before(p.notBefore)
}

// hasEnded reports whether the session with the given record has ended or never existed.
func hasEnded(v *machine.View, record string) bool {
	r, ok := v.KV.Get([]byte(record))
	if !ok {
		return true
	}
	session, err := consulstate.DecodeSession(r.Value())
	return session.Ending || err != nil && !errors.Is(err, consulstate.ErrNewerFormat)
}
