package registrar

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/pulse"
)

// Members answer a renewal with an audit of the lease's keys; see package pulse. While audits show
// nothing new, the registrar needs no other request.

// withAudit returns the context for a renewal, which stores its audit in into. For
// `muster agent`, the audit also has the revisions of the host's record and address.
func (a *agent) withAudit(ctx context.Context, into *pulse.Audit) context.Context {
	if !a.auditsHost() {
		return pulse.WithAudit(ctx, into)
	}
	return pulse.WithAudit(ctx, into, hostrecord.HostKey(a.owner), hostrecord.AddressKey(a.owner))
}

func (a *agent) auditsHost() bool { return a.keepLease && enroll.IsNodeName(a.owner) }

// hostRevisions returns what the last audit says about the host's keys.
func (a *agent) hostRevisions() hostrecord.Revisions {
	return hostrecord.Revisions{Known: a.audit.Revision != 0 && a.auditsHost(), Record: a.audit.Named[0], Address: a.audit.Named[1]}
}

// auditMatches reports whether the last audit found exactly the keys of a.stored on the lease.
func (a *agent) auditMatches() bool {
	var names pulse.Digest
	for ref, h := range a.stored {
		names = pulse.Add(names, ref.InstanceKey())
		if h.health != nil {
			names = pulse.Add(names, ref.HealthKey())
		}
	}
	return a.audit.Revision != 0 && a.audit.Names == names
}

// contents returns the digest of the keys and values in a.stored.
func (a *agent) contents() (d pulse.Digest) {
	for ref, h := range a.stored {
		d = pulse.Add(d, ref.InstanceKey(), h.encoded)
		if h.health != nil {
			d = pulse.Add(d, ref.HealthKey(), string(h.health.Encode()))
		}
	}
	return d
}

// postponeResync postpones the reread if it would find nothing: the keys have the expected values or
// have not changed since the last one, and nothing depends on other leases. The last audit must
// match a.stored.
func (a *agent) postponeResync(now time.Time) {
	unchanged := a.audit.Newest <= a.readRev && a.readRev <= a.audit.Revision || a.audit.Contents == a.contents()
	if unchanged && !a.draining && a.shared == 0 && len(a.conflicts)+len(a.rejected)+len(a.stranded) == 0 {
		a.resyncAt = now.Add(resyncEvery)
	}
}
