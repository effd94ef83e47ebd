package ctl

import (
	"context"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/calltimeout"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// linkFindings reports the links to other data centres that have stale data or are delaying
// deletes.
func (v *invocation) linkFindings(ctx context.Context, timeout time.Duration) ([]finding, error) {
	ctx, cancel := calltimeout.Context(ctx, timeout)
	defer cancel()
	copies, err := linkstate.Copies(ctx, v.client, sdk.WithSerializable())
	return copyFindings(copies, time.Now()), err
}

// copyFindings returns the most serious problem of each linked data centre or replicated prefix.
func copyFindings(copies []linkstate.Copy, now time.Time) (found []finding) {
	for _, c := range copies {
		f, ok := problem.Link(c, now, nil)
		if !ok {
			continue
		}
		p := f.Describe()
		remedy := p.Remedy.Text
		if p.Cause.Kind == "cause.link_reports" { // a finding has no field for the cause
			remedy = p.Cause.Text + " " + remedy
		}
		found = append(found, finding{Problem: p.Problem.Text, Remedy: remedy, id: p.ID})
	}
	return found
}
