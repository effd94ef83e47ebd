package ctl

import (
	"fmt"
	"strconv"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

const unlimited = "unlimited"

// A quotaRow is a quota in the form in which it is printed. A nil limit means unlimited.
type quotaRow struct {
	Prefix     string `json:"prefix"`
	UsedBytes  int64  `json:"used_bytes"`
	LimitBytes *int64 `json:"limit_bytes"`
	UsedKeys   int64  `json:"used_keys"`
	LimitKeys  *int64 `json:"limit_keys"`
}

type quotasResult struct {
	Quotas  []quotaRow `json:"quotas"`
	removed bool
}

func newQuotasResult(quotas []machine.PrefixQuota) quotasResult {
	optional := func(limit int64) *int64 {
		if limit == machine.Unlimited {
			return nil
		}
		return &limit
	}
	r := quotasResult{Quotas: []quotaRow{}}
	for _, q := range quotas {
		r.Quotas = append(r.Quotas, quotaRow{q.Prefix, q.Used.Bytes, optional(q.Limit.Bytes), q.Used.Keys, optional(q.Limit.Keys)})
	}
	return r
}

func limitText(limit *int64, format func(int64) string) string {
	if limit == nil {
		return unlimited
	}
	return format(*limit)
}

func decimal(n int64) string { return strconv.FormatInt(n, 10) }

// use formats a quota's current usage together with its limits.
func (q quotaRow) use() string {
	return fmt.Sprintf("%s of %s, %d of %s keys", phrase.BinaryBytes(q.UsedBytes), limitText(q.LimitBytes, phrase.BinaryBytes), q.UsedKeys, limitText(q.LimitKeys, decimal))
}

func (r quotasResult) simple(t *text) {
	for _, q := range r.Quotas {
		if r.removed {
			t.printf("Quota on %s removed\n", q.Prefix)
		} else {
			t.printf("%s: %s\n", q.Prefix, q.use())
		}
	}
}

func (r quotasResult) fields(t *text) {
	for _, q := range r.Quotas {
		t.printf("\"Prefix\" : %q\n\"UsedBytes\" : %d\n\"LimitBytes\" : %s\n\"UsedKeys\" : %d\n\"LimitKeys\" : %s\n\n",
			q.Prefix, q.UsedBytes, limitText(q.LimitBytes, decimal), q.UsedKeys, limitText(q.LimitKeys, decimal))
	}
}

func (r quotasResult) table() (header []string, rows [][]string) {
	for _, q := range r.Quotas {
		rows = append(rows, []string{
			q.Prefix, phrase.BinaryBytes(q.UsedBytes), limitText(q.LimitBytes, phrase.BinaryBytes), decimal(q.UsedKeys), limitText(q.LimitKeys, decimal),
		})
	}
	return []string{"prefix", "size", "size limit", "keys", "key limit"}, rows
}
