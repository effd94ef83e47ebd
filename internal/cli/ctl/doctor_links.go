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

// linkFindings reports copies of other data centres that are stale or hold deletes back. It reports nothing if the cursors can't be
// read: other findings cover the own cluster, and a user may lack the permission.
func (v *invocation) linkFindings(ctx context.Context) []finding {
	ctx, cancel := context.WithTimeout(ctx, pulse)
	defer cancel()
	copies, _ := linkstate.Copies(ctx, v.client, sdk.WithSerializable())
	return copyFindings(copies, time.Now())
}

// copyFindings returns the most serious problem of each copy that has one.
func copyFindings(copies []linkstate.Copy, now time.Time) (found []finding) {
	for _, c := range copies {
		what := termescape.Text("The copy of data centre " + c.DC)
		if c.To != "" {
			what += " in " + termescape.Text(c.To)
		}
		remedy := termescape.Text(fmt.Sprintf("See that 'muster link %s' runs. If that data centre is gone for good: muster ctl dc forget %[1]s", c.DC))
		if c.Error != "" {
			remedy = "The link says: " + termescape.Text(c.Error) + ". " + remedy
		}
		switch {
		case c.Heard.IsZero():
			found = append(found, finding{what + " has never been complete.", remedy})
		case c.Stale(now):
			found = append(found, finding{fmt.Sprintf("%s is stale: unheard for %s.", what, now.Sub(c.Heard).Truncate(time.Second)), remedy})
		case c.Error != "" || c.Skipped > 0 || len(c.Warnings) > 0:
			found = append(found, finding{what + " has problems.", termescape.Text("The link says: " + strings.Join(c.Problems(), "; "))})
		case c.Holding() != "":
			found = append(found, finding{
				what + " may hold too much: " + c.Holding() + ".", "Once the source has all that it should, start the link once with --accept-source.",
			})
		}
	}
	return found
}
