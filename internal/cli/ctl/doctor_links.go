package ctl

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/linkstate"
	"github.com/musterhq/muster/internal/termescape"
	"github.com/musterhq/muster/sdk"
)

// linkFindings reports the links to other data centres that have stale data or are delaying
// deletes. It reports nothing if it cannot read the links' state. The user may simply lack
// permission, and any problem of the local cluster is covered by other findings.
func (v *invocation) linkFindings(ctx context.Context) []finding {
	ctx, cancel := context.WithTimeout(ctx, scrapeInterval)
	defer cancel()
	copies, _ := linkstate.Copies(ctx, v.client, sdk.WithSerializable())
	return copyFindings(copies, time.Now())
}

// copyFindings returns the most serious problem of each linked data centre or replicated prefix.
func copyFindings(copies []linkstate.Copy, now time.Time) (found []finding) {
	for _, c := range copies {
		what := termescape.Text("The replica of data centre " + c.DC)
		if c.To != "" {
			what += " in " + termescape.Text(c.To)
		}
		remedy := termescape.Text(fmt.Sprintf("Check that 'muster link %s' is running. If that data centre is permanently gone, run: muster ctl dc forget %[1]s", c.DC))
		if c.Error != "" {
			remedy = "The link reports: " + termescape.Text(c.Error) + ". " + remedy
		}
		switch {
		case c.Heard.IsZero():
			found = append(found, finding{what + " has not finished its initial sync.", remedy})
		case c.Stale(now):
			found = append(found, finding{fmt.Sprintf("%s is stale: there has been no contact with the source for %s.", what, now.Sub(c.Heard).Truncate(time.Second)), remedy})
		case c.Error != "" || c.Skipped > 0 || len(c.Warnings) > 0:
			found = append(found, finding{what + " has problems.", termescape.Text("The link reports: " + strings.Join(c.Problems(), "; "))})
		case c.Holding() != "":
			found = append(found, finding{
				what + " may contain obsolete entries: " + c.Holding() + ".", "When the source cluster has all its data again, restart 'muster link' once with --accept-source to delete the obsolete entries.",
			})
		}
	}
	return found
}
