package dnsserver

import (
	"time"

	"github.com/miekg/dns"
)

// recordsGrace is how long after the start names outside the zone wait for the stored records
// although the store is unreachable. After that they are forwarded, because a host may need those
// names to reach the store at all.
const recordsGrace = 3 * time.Second

// recordsPending reports whether the stored records are expected soon. Until then another
// resolver must not be asked, because it would deny the names that only they define.
func (r *responder) recordsPending() bool {
	return r.records != nil && r.stored == nil && (r.snap != nil && !r.stale || r.now.Sub(r.started) < recordsGrace)
}

func (r *responder) refuseUnreadRecords(out []byte) int {
	return r.refuse(out, dns.RcodeServerFailure, dns.ExtendedErrorCodeNotReady, "the stored records are not read yet")
}

// tooOld returns the reason why an entry may no longer be used, or "".
func (r *responder) tooOld(e *entry) string {
	switch {
	case r.copyAge(e) > r.maxStale:
		return "the data centre's copy is too old"
	case r.since(e.retainedSince) > r.maxStale:
		return "the instances from before the restore are too old"
	case e.basis.UsesStored() && r.recordsAge > r.maxStale && e.outside == "":
		return "the stored records are too old"
	}
	return ""
}

// inputAge returns the age of an entry's oldest stale input other than the source, or 0.
func (r *responder) inputAge(e *entry) time.Duration {
	age := max(r.copyAge(e), r.since(e.retainedSince), r.since(e.unheardSince))
	if e.basis.UsesStored() {
		age = max(age, r.recordsAge)
	}
	return age
}

// copyAge returns the age of the oldest stale copy that an entry was made from, or 0.
func (r *responder) copyAge(e *entry) (age time.Duration) {
	for _, dc := range e.far {
		if l, _ := r.snap.Link(dc); l.Stale {
			age = max(age, r.since(l.Heard))
		}
	}
	return age
}

// since returns the time since t, which is positive, or 0 if t is zero.
func (r *responder) since(t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(r.now.Sub(t), 1)
}
