package harness

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"
)

const (
	WebName = "web.default.svc.muster.internal."
	// SidecarTTL is the shortest TTL that a registrar accepts.
	SidecarTTL = 3 * time.Second
)

// QuerySRV returns the number of SRV records for name and the response code, or -1 if the server
// did not respond.
func QuerySRV(server, name string) (records, code int) {
	c := dns.Client{Timeout: time.Second}
	r, _, err := c.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeSRV), server)
	if err != nil {
		return 0, -1
	}
	return len(r.Answer), r.Rcode
}

// AwaitAnswer queries DNS in a tight loop until the answer for name has the wanted number of
// records. It returns the time of that answer.
func AwaitAnswer(t *testing.T, server, name string, want int) time.Time {
	t.Helper()
	for deadline := time.Now().Add(WaitTimeout); ; {
		records, code := QuerySRV(server, name)
		now := time.Now()
		if records == want && (code == dns.RcodeSuccess || code == dns.RcodeNameError) {
			return now
		}
		if now.After(deadline) {
			t.Fatalf("%s has %d SRV records at %s (response code %d), want %d", name, records, server, code, want)
		}
	}
}

// AwaitAddresses waits until a DNS query for name returns exactly the addresses in want, which must
// be sorted.
func AwaitAddresses(t *testing.T, server, name string, want ...string) {
	t.Helper()
	Eventually(t, fmt.Sprintf("%s resolves to %v", name, want), func() bool {
		c := dns.Client{Timeout: time.Second}
		r, _, err := c.Exchange(new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeA), server)
		if err != nil || r.Rcode == dns.RcodeServerFailure {
			return false
		}
		var got []string
		for _, rr := range r.Answer {
			if a, ok := rr.(*dns.A); ok {
				got = append(got, a.A.String())
			}
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}
