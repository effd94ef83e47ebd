package registrar

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/registry"
)

// Members answer a renewal with an audit of the lease's keys; see package pulse. While audits show
// nothing new, the registrar needs no other request.

// auditMatches reports whether the last audit found exactly the keys of the stored records on the
// lease.
func (rc *reconciler) auditMatches() bool {
	var names pulse.Digest
	for ref, h := range rc.instances.stored() {
		names = pulse.Add(names, ref.InstanceKey())
		if h.health != nil {
			names = pulse.Add(names, ref.HealthKey())
		}
	}
	return rc.lease.audit.Revision != 0 && rc.lease.audit.Names == names
}

// contents returns the digest of the keys and values of the stored records.
func (rc *reconciler) contents() (d pulse.Digest) {
	for ref, h := range rc.instances.stored() {
		d = pulse.Add(d, ref.InstanceKey(), h.encoded)
		if h.health != nil {
			d = pulse.Add(d, ref.HealthKey(), string(h.health.Encode()))
		}
	}
	return d
}

// postponeResync postpones the reread if it would find nothing: the keys have the expected values or
// have not changed since the last one, and nothing depends on other leases. The last audit must
// match the stored records.
func (rc *reconciler) postponeResync(now time.Time) {
	audit := rc.lease.audit
	unchanged := (audit.Newest <= rc.readRev && rc.readRev <= audit.Revision) || audit.Contents == rc.contents()
	unsettled := len(rc.instances.conflicts()) + len(rc.instances.rejections()) + len(rc.lease.stranded)
	if unchanged && !rc.lease.draining && rc.lease.shared == 0 && unsettled == 0 {
		rc.resyncAt = now.Add(resyncEvery)
	}
}

// refsOf returns the instances to which the given instance keys and health keys belong.
func refsOf(keys []string) (refs []registry.Ref) {
	for _, k := range keys {
		if kind, ref, err := registry.ParseKey(k); err == nil &&
			(kind == registry.KindInstance || kind == registry.KindHealth) {
			refs = append(refs, ref)
		}
	}
	return refs
}

// verify lists the lease's keys in one call, to detect keys that were deleted or that another
// registrar has taken over.
func (rc *reconciler) verify(ctx context.Context) error {
	keys, err := rc.lease.keys(ctx)
	if err != nil {
		return err
	}
	have := make(map[string]bool, len(keys))
	for _, k := range keys {
		have[k] = true
	}
	want := 0
	for ref, h := range rc.instances.stored() {
		want++
		missing := !have[ref.InstanceKey()]
		if h.health != nil {
			want++
			missing = missing || !have[ref.HealthKey()]
		}
		if missing {
			rc.logger.Warn("a registration is missing from the store; rereading all records",
				"instance", ref.String())
			rc.synced = false
			return nil
		}
	}
	if len(refsOf(keys)) != want {
		rc.synced = false
	}
	return nil
}
