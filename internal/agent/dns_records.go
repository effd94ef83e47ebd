package agent

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/dnsserver/records"
)

// storedRecords reports the state of the agent's cache of the stored DNS records.
type storedRecords struct {
	follower *records.Follower
	// feedAge and registryAge return the staleness of the records' feed and of the catalog.
	feedAge, registryAge func() time.Duration
	maxStale             time.Duration
}

// age returns the age of the records while they are stale. If the agent's user may not read the
// records and none are cached, age returns 0, because running without stored records is supported.
func (s storedRecords) age() time.Duration {
	if t := s.follower.Table(); s.follower.Denied() && (t == nil || t.Len() == 0) {
		return 0
	}
	return s.feedAge()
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
		problem = "the agent's user may not read the stored DNS records, so their names do not resolve here: " + grant
	case s.follower.Denied():
		problem = fmt.Sprintf("the agent's user may no longer read the stored DNS records, which are %v old: %s", age, grant)
	case s.registryAge() > 0: // the catalog reports the outage
	case table == nil:
		problem = "the stored DNS records have not been read yet, so their names get SERVFAIL: the log has the error"
	case age > s.maxStale:
		problem = fmt.Sprintf("the stored DNS records are %v old, more than --max-stale, so their names get SERVFAIL: the log has the error", age)
	case s.age() > 0:
		problem = fmt.Sprintf("the stored DNS records can't be read and are %v old: the log has the error", age)
	}
	if problem != "" {
		status.Problems = []string{problem}
	}
	return status
}
