package doctor

import (
	"testing"
	"time"
)

func TestManagedCertificatesAreReportedOnlyIfTheirRenewalIsOverdue(t *testing.T) {
	managed := func(lifetime, left time.Duration) fault {
		return all(certificate("a", lifetime, left), on("a", func(m *Member) { m.Certificates[0].Managed = true }))
	}
	rules{
		"just before a renewal": {managed(30*day, 13*day), ""},
		"a short lifetime":      {managed(11*time.Second, 4*time.Second), ""},
		"overdue":               {managed(30*day, 6*day), "managed_expires(a|2027-01-07T00:00:00Z|u)"},
		"expired":               {managed(30*day, 0), "managed_expired(a|2027-01-01T00:00:00Z|u)"},
	}.check(t)
}

func TestExpiringCAsAreOneTrouble(t *testing.T) {
	ca := func(names string, lifetime, left time.Duration) fault {
		return on(names, func(m *Member) {
			m.Vitals.CAs = append(m.Vitals.CAs, Validity{now.Add(left - lifetime), now.Add(left)})
		})
	}
	rules{
		"31 days left":        {ca("abc", 3650*day, 31*day), ""},
		"a new, short CA":     {ca("abc", 20*day, 19*day), ""},
		"the first to expire": {all(ca("ab", 3650*day, 30*day), ca("b", 3650*day, day)), "ca_expires(a and b|2027-01-02T00:00:00Z)"},
	}.check(t)
}
