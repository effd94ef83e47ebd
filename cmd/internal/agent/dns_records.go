package agent

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/base/chanutil"
)

// storedRecords reports the state of the agent's cache of the stored DNS records.
type storedRecords struct {
	follower *records.Follower
	// feedAge returns how long the cached DNS records have been out of date. registryAge does the
	// same for the cached registry.
	feedAge, registryAge func() time.Duration
	maxStale             time.Duration
}

// age returns how long the cached records have been out of date, or 0 if they are current. It also
// returns 0 if the agent's user lacks read permission and nothing is cached. That is a supported
// setup, in which DNS answers must not be treated as stale.
func (s storedRecords) age() time.Duration {
	if t := s.follower.Table(); s.follower.Denied() && (t == nil || t.Len() == 0) {
		return 0
	}
	return s.feedAge()
}

// isCurrent reports whether the records and the registry have been read from the cluster.
func (s storedRecords) isCurrent() bool {
	return chanutil.IsClosed(s.follower.Known()) && s.age() == 0 && s.registryAge() == 0
}

func (s storedRecords) status() partStatus {
	const grant = "muster ctl role grant-permission ROLE read " + records.Prefix + " --prefix"
	status, table := partStatus{Name: "dns", Summary: "stored records: not read yet"}, s.follower.Table()
	if table != nil {
		status.Summary = fmt.Sprintf("stored records: %d", table.Len())
	}
	problem := ""
	switch age := s.age().Round(time.Second); {
	case s.follower.Denied() && s.age() == 0:
		problem = "the agent's user may not read the stored DNS records, so this agent cannot resolve their names: run " + grant
	case s.follower.Denied():
		problem = fmt.Sprintf("the agent's user may no longer read the stored DNS records, and the cached records are %v old: run %s", age, grant)
	case s.registryAge() > 0:
		// The cluster is unreachable. The registry cache already reports that problem.
	case table == nil:
		problem = "the stored DNS records have not been read yet, so queries for them return SERVFAIL: see the log for the cause"
	case age > s.maxStale:
		problem = fmt.Sprintf("the stored DNS records are %v old, more than --max-stale, so queries for them return SERVFAIL: see the log for the cause", age)
	case s.age() > 0:
		problem = fmt.Sprintf("cannot read the stored DNS records, and the cached records are %v old: see the log for the cause", age)
	}
	if problem != "" {
		status.Problems = []string{problem}
		if !s.follower.Denied() {
			status.attribute(0, causeConnection)
		}
	}
	return status
}
