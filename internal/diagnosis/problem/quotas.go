package problem

import (
	"fmt"
	"net/url"
	"strconv"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// A prefix counts as nearly full, or as full, once it uses these fractions of its quota.
// fullPrefixQuota is below 1 because writes of ordinary size are rejected before the quota's last
// byte is used.
const (
	nearPrefixQuota = 0.8
	fullPrefixQuota = 0.99
)

func (e *evaluation) checkQuotas() {
	for _, q := range e.Quotas {
		if f, ok := PrefixQuota(q); ok && e.mayReadPrefix(q.Prefix) {
			e.found = append(e.found, f)
		}
	}
}

// PrefixQuota returns the problem of a prefix quota, and reports whether it has one. The problem is
// critical if the quota is full, and a warning if it is nearly full.
func PrefixQuota(q machine.PrefixQuota) (Finding, bool) {
	reaches := func(used, limit int64, share float64) bool {
		return limit != machine.Unlimited && float64(used) >= share*float64(limit)
	}
	kind, severity, share := "problem.quota_full", Critical, fullPrefixQuota
	if !reaches(q.Used.Bytes, q.Limit.Bytes, share) && !reaches(q.Used.Keys, q.Limit.Keys, share) {
		kind, severity, share = "problem.quota_near", Warning, nearPrefixQuota
	}
	var cause phrase.Phrase
	switch {
	case reaches(q.Used.Bytes, q.Limit.Bytes, share):
		cause = phrase.New("cause.quota_bytes", "used", phrase.BinaryBytes(q.Used.Bytes), "limit", phrase.BinaryBytes(q.Limit.Bytes))
	case reaches(q.Used.Keys, q.Limit.Keys, share):
		cause = phrase.New("cause.quota_keys", "used", q.Used.Keys, "limit", q.Limit.Keys)
	default:
		return Finding{}, false
	}
	return newFinding(Quota, severity, "prefix/"+url.PathEscape(q.Prefix), func() Problem {
		limit := func(n int64, format func(int64) string) string {
			if n == machine.Unlimited {
				return "unlimited"
			}
			return format(n)
		}
		return Problem{
			Prefix: []byte(q.Prefix), Cause: cause, Remedy: phrase.New("remedy.prefix_quota"),
			Problem: phrase.New(kind, "prefix", strconv.Quote(q.Prefix), "bytes", phrase.BinaryBytes(q.Used.Bytes), "keys", q.Used.Keys,
				"byte_limit", limit(q.Limit.Bytes, phrase.BinaryBytes), "key_limit", limit(q.Limit.Keys, func(n int64) string { return fmt.Sprint(n) })),
		}
	}), true
}
