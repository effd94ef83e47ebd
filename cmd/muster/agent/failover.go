package agent

import (
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/far"
)

// failoverProblems lists the copies of other data centres that a failover policy names but that
// are unread, stale or expired.
func failoverProblems(snap *catalog.Snapshot) (problems []string) {
	var needed []string
	for v := range snap.Services("") {
		needed = append(needed, v.Policy.Failover...)
	}
	if len(needed) > 0 && !snap.LinksKnown() {
		return []string{fmt.Sprintf("services cannot fail over, because %[1]s has not been read: the agent's user needs 'muster ctl role grant-permission ROLE read %[1]s --prefix'", far.Prefix)}
	}
	for _, l := range snap.Links() {
		var state string
		switch age := time.Since(l.Heard).Round(time.Second); {
		case !l.Stale || !slices.Contains(needed, l.Name):
			continue
		case l.Heard.IsZero():
			state = "is not complete, so services cannot fail over to it"
		case l.Expired:
			state = fmt.Sprintf("has expired (%v old), so services cannot fail over to it", age)
		default:
			state = fmt.Sprintf("is stale (%v old)", age)
		}
		problems = append(problems, fmt.Sprintf("the copy of data centre %s %s: see 'muster ctl dc list'", l.Name, state))
	}
	return problems
}
