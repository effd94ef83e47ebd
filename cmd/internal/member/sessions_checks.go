package member

import (
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
)

const (
	// restartGrace is how long a session outlives the departure of its node's agent. An agent
	// without services leaves the registry when it stops, even if it is only restarting.
	restartGrace = 10 * time.Second
	// restPerSession is how long the leader waits, for each session that has checks, before it
	// examines them all again. It keeps the cost constant in a registry that always has changes.
	restPerSession = 100 * time.Microsecond
)

// A boundSession is a session that ends with its checks, or with its external node.
type boundSession struct {
	rev      int64
	host     string
	checks   []string
	external bool
	// graceEnd is set from when the node's agent is found to have left until all checks are back.
	graceEnd time.Time
}

func (s *sessionState) reloadChecks(v *machine.View, record string) {
	delete(s.bound, record)
	r, ok := v.KV.Get([]byte(record))
	if !ok {
		return
	}
	session, err := consulstate.DecodeSession(r.Value())
	if checks := session.CheckIDs(); err == nil && !session.Ending && (len(checks) > 0 || session.External) {
		s.bound[record] = &boundSession{rev: r.ModRevision(), host: session.Host, checks: checks, external: session.External}
		s.judged = nil
	}
}

// hasFailed reports whether the session must end.
func (b *boundSession) hasFailed(reg *catalog.Snapshot, now time.Time) bool {
	missing := b.external && !consulnode.Exists(reg, b.host)
	for _, id := range b.checks {
		status, exists := consulnode.ConfirmedStatus(reg, b.host, id)
		if exists && status == registry.StatusCritical {
			return true
		}
		missing = missing || !exists
	}
	if !missing {
		b.graceEnd = time.Time{}
		return false
	}
	if _, present := consulnode.CheckStatus(reg, b.host,
		consulnode.Serf); !present && !b.external && b.graceEnd.IsZero() {
		b.graceEnd = now.Add(restartGrace)
	}
	return !now.Before(b.graceEnd)
}

// hasFailing reports whether planFailing may find a session to end. It does little work unless the
// registry or a session has changed.
func (s *sessionState) hasFailing(registry *catalog.Snapshot, now time.Time) bool {
	switch {
	case registry == s.judged && (s.judgeAt.IsZero() || now.Before(s.judgeAt)):
		return false
	case now.Before(s.restUntil):
		s.wakeAt(s.restUntil)
		return false
	}
	s.judged, s.judgeAt, s.restUntil = nil, time.Time{}, now.Add(time.Duration(len(s.bound))*restPerSession)
	for _, b := range s.bound {
		if b.hasFailed(registry, now) {
			return true
		}
		if !b.graceEnd.IsZero() && (s.judgeAt.IsZero() || b.graceEnd.Before(s.judgeAt)) {
			s.judgeAt = b.graceEnd
		}
	}
	s.judged = registry
	return false
}

// planFailing returns the changes that end the sessions whose checks have failed. The registry must
// be at least as new as the sessions. The records are deleted, which a full store accepts.
func (s *sessionState) planFailing(registry *catalog.Snapshot, now time.Time) (changes []reapChange) {
	for record, b := range s.bound {
		if len(changes) < maxReaperChanges && b.hasFailed(registry, now) {
			changes = append(changes, deleteRecord(record, b.rev))
		}
	}
	return changes
}
