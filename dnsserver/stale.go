package dnsserver

import (
	"time"

	"github.com/miekg/dns"
)

// recordsGrace is how long after startup the server waits for the stored records if the store is
// unreachable. During this time, queries for external names fail. Afterwards they are forwarded,
// because the host may need to resolve external names to reach the store at all.
const recordsGrace = 3 * time.Second

// recordsPending reports whether the stored records are not loaded yet but are expected soon. Until
// they arrive, queries must not be forwarded, because an upstream would return NXDOMAIN for names
// that only the stored records define.
func (r *responder) recordsPending() bool {
	return r.records != nil && r.stored == nil && (r.snap != nil && !r.stale || r.now.Sub(r.started) < recordsGrace)
}

func (r *responder) refuseUnreadRecords(out []byte) int {
	return r.replyEmpty(out, dns.RcodeServerFailure, dns.ExtendedErrorCodeNotReady, "the stored records have not been loaded yet")
}

// expiryReason returns the reason why an entry may no longer be used, or "".
func (r *responder) expiryReason(e *entry) string {
	switch {
	case r.replicaAge(e) > r.maxStale:
		return "the data centre's replica is too old"
	case r.since(e.retainedSince) > r.maxStale:
		return "the instances cached before the cluster was restored are too old"
	case e.basis.UsesStored() && r.recordsAge > r.maxStale && e.outside == "":
		return "the stored records are too old"
	}
	return ""
}

// inputAge returns the age of the oldest stale data from which the entry e was built, or 0 if none
// was stale. It ignores whether Config.Source itself is stale.
func (r *responder) inputAge(e *entry) time.Duration {
	age := max(r.replicaAge(e), r.since(e.retainedSince), r.since(e.unheardSince))
	if e.basis.UsesStored() {
		age = max(age, r.recordsAge)
	}
	return age
}

// replicaAge returns the age of the oldest stale replica of another data centre from which e was
// built, or 0 if there is none.
func (r *responder) replicaAge(e *entry) (age time.Duration) {
	for _, dc := range e.remoteDCs {
		if l, _ := r.snap.Link(dc); l.Stale {
			age = max(age, r.since(l.Heard))
		}
	}
	return age
}

// since returns the time elapsed since t, or 0 if t is the zero time. In all other cases the result
// is at least 1 ns.
func (r *responder) since(t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(r.now.Sub(t), 1)
}
