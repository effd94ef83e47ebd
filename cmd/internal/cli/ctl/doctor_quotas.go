package ctl

import (
	"context"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/diagnosis/problem"
)

// A quotaNote is a prefix quota and its state. A full quota affects only the users of that prefix,
// so it does not count as a cluster problem.
type quotaNote struct {
	quotaRow
	State   string   `json:"state"` // "ok", "near" or "full"
	warning *finding // nil in the state "ok"
}

// quotaNotes returns the quotas that the user may see.
func (v *invocation) quotaNotes(ctx context.Context, timeout time.Duration) (notes []quotaNote, _ error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	quotas, err := v.listQuotas(ctx)
	for i, row := range newQuotasResult(quotas).Quotas {
		n := quotaNote{quotaRow: row, State: "ok"}
		if f, ok := problem.PrefixQuota(quotas[i]); ok {
			p := f.Describe()
			n.State, n.warning = "near", &finding{Problem: p.Problem.Text, Remedy: p.Remedy.Text, id: p.ID}
			if p.Severity == problem.Critical {
				n.State = "full"
			}
		}
		notes = append(notes, n)
	}
	return notes, err
}

// quotaHistory returns a warning if quotas are set and some member has automatic compaction
// disabled. If that member became leader, old revisions would never be discarded.
func quotaHistory(quotas []quotaNote, retentions []string) *finding {
	if len(quotas) == 0 || !slices.Contains(retentions, "0") {
		return nil
	}
	return &finding{
		Problem: "Prefix quotas do not count old revisions or leases, and at least one member has automatic compaction disabled. " +
			"A user can therefore still fill the whole store by repeatedly overwriting a key or granting leases.",
		Remedy: "Start all members with --auto-compaction-retention auto, which discards old revisions. " +
			"If the store fills anyway, look for unused leases with `muster ctl lease list`.",
	}
}

// maxQuotaLines is the maximum number of quotas with free space that the doctor command lists.
const maxQuotaLines = 10

// printQuotas prints the warnings about full and nearly full quotas, and then the usage of the
// remaining quotas.
func printQuotas(t *text, notes []quotaNote) {
	var others []quotaNote
	for _, n := range notes {
		if f := n.warning; f != nil {
			t.printf("%s\n  %s\n", f.Problem, f.Remedy)
		} else {
			others = append(others, n)
		}
	}
	if len(others) > maxQuotaLines {
		t.printf("%d quotas are below their limits; `muster ctl quota list` shows their usage.\n", len(others))
		return
	}
	for _, n := range others {
		t.printf("The quota on %q is below its limit (%s).\n", n.Prefix, n.use())
	}
}
