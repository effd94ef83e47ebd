package ctl

import (
	"context"
	"fmt"
	"slices"

	"github.com/musterhq/muster/core/machine"
)

// A prefix counts as nearly full, or as full, once it uses these fractions of its quota.
// fullPrefixQuota is below 1 because writes of ordinary size are rejected before the quota's last
// byte is used.
const (
	nearPrefixQuota = 0.8
	fullPrefixQuota = 0.99
)

// A quotaNote is a prefix quota and its state. A full quota affects only the users of that prefix,
// so it does not count as a cluster problem.
type quotaNote struct {
	quotaRow
	State string `json:"state"` // "ok", "near" or "full"
}

// quotaNotes returns the quotas that the user may see. It returns none if the quotas cannot be
// read, because other findings report the cause.
func (v *invocation) quotaNotes(ctx context.Context) (notes []quotaNote) {
	ctx, cancel := context.WithTimeout(ctx, scrapeInterval)
	defer cancel()
	quotas, _ := v.callQuota(ctx, "QuotaList", machine.PrefixQuota{})
	for _, q := range newQuotasResult(quotas).Quotas {
		notes = append(notes, quotaNote{q, q.state()})
	}
	return notes
}

func (q quotaRow) state() string {
	reaches := func(share float64) bool {
		return q.LimitBytes != nil && float64(q.UsedBytes) >= share*float64(*q.LimitBytes) ||
			q.LimitKeys != nil && float64(q.UsedKeys) >= share*float64(*q.LimitKeys)
	}
	switch {
	case reaches(fullPrefixQuota):
		return "full"
	case reaches(nearPrefixQuota):
		return "near"
	}
	return "ok"
}

// finding returns the warning for a quota that is near its limit or at it.
func (n quotaNote) finding() (f finding, warn bool) {
	f.Remedy = "Delete keys under that prefix, or raise the limit with `muster ctl quota set`. Other prefixes are not affected."
	if n.State == "full" {
		f.Problem = fmt.Sprintf("The quota on %q is full (%s): writes that increase its usage are rejected.", n.Prefix, n.use())
	} else {
		f.Problem = fmt.Sprintf("The quota on %q is nearly full (%s).", n.Prefix, n.use())
	}
	return f, n.State != "ok"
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
		if f, warn := n.finding(); warn {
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
