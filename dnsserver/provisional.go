package dnsserver

import (
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/dnsserver/records"
)

// A provisionalSource is a Source that starts with data from before a restart. That data may lack
// names that clients have already resolved elsewhere, so it denies no name. Its only empty answer
// is for the other address family of a name that has addresses.
type provisionalSource interface {
	// Provisional returns the data and its age, or a nil snapshot if the data no longer applies.
	Provisional() (*catalog.Snapshot, *records.Table, time.Duration)
}

// readSource returns the data to answer from and its staleness, and updates r.provisional.
func (r *responder) readSource() (snap *catalog.Snapshot, stored *records.Table, age time.Duration) {
	if source, ok := r.source.(provisionalSource); ok {
		snap, stored, age = source.Provisional()
	}
	if provisional := snap != nil; provisional != r.provisional {
		// An entry can be validated only against the catalog that it was built from.
		r.provisional, r.cache = provisional, newCache(r.cache.maxBytes)
	}
	if r.provisional {
		return snap, stored, age
	}

	if r.records != nil {
		stored = r.records.Table()
	}
	return r.source.Snapshot(), stored, r.source.Staleness()
}

// isPositive reports whether a has the requested records, or CNAMEs that leave the zone.
func isPositive(a *answer.Answer) bool {
	return a != nil && (len(a.Records) > 0 || (len(a.Chain) > 0 && len(a.Authority) == 0))
}

// hasOtherFamily reports whether q asks for the IPv6 addresses of a name that has IPv4 addresses, or the
// reverse. Clients such as nginx send both queries, and fail if either fails.
func (r *responder) hasOtherFamily(q answer.Question) bool {
	switch {
	case answer.IsReverse(q.Name):
		return false
	case q.Type == dns.TypeA:
		q.Type = dns.TypeAAAA
	case q.Type == dns.TypeAAAA:
		q.Type = dns.TypeA
	default:
		return false
	}
	return isPositive(r.zone.Build(r.snap, q))
}

func (r *responder) replyNotSynced(out []byte) int {
	const reason = "the service index is not synced yet"
	return r.replyEmpty(out, dns.RcodeServerFailure, dns.ExtendedErrorCodeNotReady, reason)
}
