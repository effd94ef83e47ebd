package registrar

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/registry"
)

// sourceGrace is how long a restarted registrar waits for each source's first call of Set.
const sourceGrace = time.Minute

// ErrDuplicate means that another source has an instance of the same name and id.
var ErrDuplicate = errors.New("already defined")

// Set replaces the services of a source, such as "docker". If any service is rejected, nothing
// changes. When Set returns, the checks are running and Services lists the new services; the store
// is updated in the background. Unchanged checks keep their state. The caller must not modify the
// services' slices and maps afterwards.
//
// After a restart, a source's stored instances are kept until its first Set, for up to a minute.
func (r *Registrar) Set(source string, services []ServiceConfig) error {
	return r.SetAfterCrash(source, services, nil)
}

// SetAfterCrash is like [Registrar.Set], but also names the instances that are missing from
// services because their programs crashed. The cluster reports an outage if such an instance was
// the last of its service. Instances that are still defined, or are not registered, are ignored.
func (r *Registrar) SetAfterCrash(source string, services []ServiceConfig, crashed []registry.Ref) error {
	return r.SetAfterFailedStart(source, services, crashed, nil)
}

// SetAfterFailedStart is like [Registrar.SetAfterCrash], but also takes the services of programs
// that may have crashed before they were registered. Each that is not registered appears in the
// registry as starting, without ports, and is at once removed as crashed. Pass a crash only once.
func (r *Registrar) SetAfterFailedStart(
	source string, services []ServiceConfig, crashed []registry.Ref, failed []ServiceConfig,
) error {
	if source == "" {
		return invalid("a source name is required")
	}
	defer r.reports.save(true)
	r.defining.Lock()
	defer r.defining.Unlock()
	if err := checkCount(source, services); err != nil {
		return err
	}
	next := make(map[registry.Ref]ServiceConfig, len(services))
	for _, s := range services {
		ref, err := r.vet(source, &s)
		if err != nil {
			return err
		}
		if _, twice := next[ref]; twice {
			return invalid("%s is %w: use a unique id for each instance", ref, ErrDuplicate)
		}
		next[ref] = s
	}
	if old, ok := r.defining.sources[source]; ok && len(failed) == 0 && reflect.DeepEqual(old, next) {
		return nil
	} else if err := checkShares(source, old, next); ok && err != nil {
		return err
	}
	for _, ref := range crashed {
		_, defined := r.defining.sources[source][ref]
		r.defining.crashes[ref] = crashReport{inherited: !defined}
	}
	for _, s := range failed {
		r.noteFailedStart(source, s)
	}
	for ref, s := range next {
		if _, known := r.defining.sources[source][ref]; !known {
			r.warnAboutNames(s)
		}
	}
	r.defining.sources[source] = next
	defer r.wakeReconciler()
	return r.rebuildDefinitions()
}

// warnAboutNames logs the names that are probably mistyped.
func (r *Registrar) warnAboutNames(services ...ServiceConfig) {
	for _, s := range services {
		name := strings.TrimSuffix(s.Name+"."+s.NS, "."+registry.DefaultNamespace)
		if warning := parse.FullWidthName(strings.TrimSuffix(name, ".")); warning != "" {
			r.logger.Warn(warning)
		}
	}
}

// Batch postpones the removal of instances until the returned function is called. An instance that
// moves from one source to another in the meantime stays registered, and its checks keep their
// state.
func (r *Registrar) Batch() (done func()) {
	r.defining.Lock()
	defer r.defining.Unlock()
	r.defining.batches++
	return sync.OnceFunc(func() {
		defer r.reports.save(true)
		r.defining.Lock()
		defer r.defining.Unlock()
		if r.defining.batches--; r.defining.batches == 0 {
			clear(r.defining.leaving)
			// Ignore the error. The calls that changed the definitions have already returned it.
			_ = r.rebuildDefinitions()
			r.wakeReconciler()
		}
	})
}

// starting reports whether the batch of Options.OnBatch is still open.
func (r *Registrar) starting() bool { return !chanutil.IsClosed(r.started) }

// withLeaving returns defs plus the definitions that were removed during a batch of changes and are
// kept until the batch ends. The caller holds r.defining.
func (r *Registrar) withLeaving(defs map[registry.Ref]definition) map[registry.Ref]definition {
	if len(r.defining.leaving) == 0 {
		return defs
	}
	all := maps.Clone(r.defining.leaving)
	maps.Copy(all, defs)
	return all
}

// HoldBack keeps services unregistered. A source calls it when it defines a check for a service but
// that check cannot run. The service may come from the configuration or from another source.
//
// The argument reasons maps each service ID to a text that gives the cause and the remedy. IDs have
// the form of Consul's service_id. Each call replaces the source's earlier reasons.
func (r *Registrar) HoldBack(source string, reasons map[string]string) error {
	r.defining.Lock()
	defer r.defining.Unlock()
	if maps.Equal(r.defining.holds[source], reasons) {
		return nil
	}
	r.defining.holds[source] = maps.Clone(reasons)
	defer r.wakeReconciler()
	return r.rebuildDefinitions()
}

// holdReason returns why an instance is held back, or "". The caller holds r.defining.
func (r *Registrar) holdReason(in *registry.Instance) (reason string) {
	for source, reasons := range r.defining.holds {
		for id, text := range reasons {
			if source != in.Source && (id == in.OriginalID || id == in.ID || registry.LocalID(in.Node, id) == in.ID) {
				reason = max(reason, text) // if several reasons apply, always pick the same one
			}
		}
	}
	return reason
}

// Vet returns the name under which Set would register a service, or the error that Set would
// return. A source can use it to skip one invalid service and keep the others.
func (r *Registrar) Vet(source string, s ServiceConfig) (registry.Ref, error) {
	r.defining.Lock()
	defer r.defining.Unlock()
	return r.vet(source, &s)
}

// vet normalizes and validates s. The caller holds r.defining.
func (r *Registrar) vet(source string, s *ServiceConfig) (registry.Ref, error) {
	cfg := r.Config()
	s.normalize(cfg.Node.Name)
	ref := s.ref(cfg.Node.Name)
	old, had := r.defining.sources[source][ref]
	if had && reflect.DeepEqual(old, *s) {
		return ref, nil
	}
	d, err := cfg.definition(s, placeholderAddr)
	if err == nil && s.Trust == TrustNone {
		err = cfg.confine(s, d)
	}
	if other, taken := r.definitions()[ref]; err == nil && taken && !had {
		err = fmt.Errorf("%s is %w by the source %q: use a different id", ref, ErrDuplicate, other.source())
	}
	if err != nil {
		return ref, invalid("service %q: %w", probe.Clip(s.Name, registry.MaxText), err)
	}
	return ref, nil
}

// definitions returns the current definitions. The map is immutable.
func (r *Registrar) definitions() map[registry.Ref]definition {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.defs
}

// rebuildDefinitions merges the instances from the configuration with those from the sources, and
// updates the running checks. After a reload, the configuration and a source may define the same
// instance. The configuration then wins. The caller holds r.defining.
func (r *Registrar) rebuildDefinitions() error { return r.rebuildWith(r.nodeDefinitions()) }

// rebuildWith is like rebuildDefinitions, but also replaces the node checks.
func (r *Registrar) rebuildWith(nodeDefs map[string]nodeDefinition) error {
	cfg := r.Config()
	defs := map[registry.Ref]definition{}
	var errs []error
	add := func(source string, s ServiceConfig) {
		d, err := r.defineService(&cfg, source, r.withMaintenance(s, cfg.Node.Name))
		errs = append(errs, err)
		if err == nil {
			d.heldBack = r.holdReason(&d.instance)
			defs[d.instance.Ref()] = d
			delete(r.defining.crashes, d.instance.Ref())
		}
	}
	for _, source := range slices.Sorted(maps.Keys(r.defining.sources)) {
		for _, s := range r.defining.sources[source] {
			add(source, s)
		}
	}
	for _, s := range cfg.Services {
		add("", s)
	}
	if r.defining.batches > 0 {
		maps.Copy(r.defining.leaving, r.definitions())
	}
	all := withNodeChecks(r.withLeaving(defs), nodeDefs)
	r.setRegistrants(all)
	checks := checksOf(all)
	r.notePassing(checks, defs)
	r.noteChanges(defs)
	if err := r.runner.Set(checks); errors.Is(err, probe.ErrClosed) {
		return ErrClosed
	} else if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.defs, r.mu.nodeDefs = defs, nodeDefs
	return errors.Join(errs...)
}

// defineService returns the definition of s, using the addresses resolved so far. Until the
// service's address is known, only its ttl checks run.
func (r *Registrar) defineService(cfg *Config, source string, s ServiceConfig) (definition, error) {
	known := true
	d, err := cfg.definition(&s, func(spec string) (addr string, err error) {
		if addr, known = r.defining.addrs[spec]; known {
			return addr, nil
		}
		return placeholderAddr(spec)
	})
	d.instance.Source, d.unresolved = source, !known
	if old, ok := r.definitions()[d.instance.Ref()]; ok && !known && !old.unresolved {
		old.spec = d.spec // keep the old address and checks until the new address is resolved
		return old, err
	}
	for id, c := range d.checks {
		c.Confined = source != "" && s.Trust == TrustNone
		d.checks[id] = c
	}
	return d, err
}

// addressAge is how long a resolved address is cached.
const addressAge = registry.AddrAge

// resolveAddrs resolves the addresses that services need. It is called repeatedly, because an
// interface may get its address late or change it. If a lookup fails, the previous address is kept.
// Only the reconciler's goroutine may call it.
func (r *Registrar) resolveAddrs() error {
	if time.Since(r.resolvedAt) > addressAge {
		r.resolvedAt, r.resolved = time.Now(), map[string]string{}
	}
	needed := map[string]bool{}
	for _, d := range r.definitions() {
		if isAddrSpec(d.spec) {
			needed[d.spec] = true
		}
	}
	var errs []error
	for _, spec := range slices.Sorted(maps.Keys(needed)) {
		if r.resolved[spec] != "" {
			continue
		}
		addr, err := r.resolver.resolve(spec)
		if err == nil {
			r.resolved[spec] = addr
			r.defining.Lock()
			if r.defining.addrs[spec] != addr {
				r.defining.addrs[spec] = addr
				err = r.rebuildDefinitions()
			}
			r.defining.Unlock()
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// nodeAddr returns this host's address. Only the reconciler's goroutine may call it.
func (r *Registrar) nodeAddr() (string, error) {
	spec := r.Config().Node.Addr
	if !isAddrSpec(spec) {
		return spec, nil
	}
	return r.resolver.resolve(spec)
}

// desiredRecords returns the current desired state. Only the reconciler's goroutine may call it.
func (r *Registrar) desiredRecords(draining bool) map[registry.Ref]desiredRecord {
	r.defining.Lock() // keeps the definitions consistent with the check states
	defer r.defining.Unlock()
	rc := r.reconciler
	defs, states := rc.copies.rename(r.withLeaving(r.definitions()), r.runner.States())
	for ref, s := range rc.instances {
		s.adopted = s.adopted && !s.record().outdated(defs[ref], states)
		if s.tracker != nil && s.rejection != nil && (s.rejection.noSpace || s.rejection.overQuota) {
			s.tracker.reason.short = true
		}
	}
	records := rc.instances.stored()
	rc.typos.judge(defs, states, records)
	defs = rc.typos.withoutLimits(defs)
	rc.noteLapses(defs, states)
	rc.noteCrashes(r.defining.crashes, defs, draining)
	out := rc.instances.desire(defs, states, draining, rc.lease.epoch, time.Now())
	for ref, w := range out {
		// The start outlasts the process, so that readers can tell a replacement from a restart.
		t := rc.instances[ref].tracker
		if h := records[ref]; h.encoded != "" { // a damaged record has no start
			t.start = h.start
		}
		w.instance.StartUnixMS, w.copyName = t.start, rc.copies.target(defs[ref], defs)
		w.instance.AgentDrained = draining && r.resumes && w.instance.State == registry.StateDraining &&
			defs[ref].instance.State != registry.StateDraining
		if node := rc.hostAgent.Node; node != "" {
			w.instance.Node, w.instance.Owner = node, rc.lease.owner
		}
		rc.typos.annotate(&w, draining)
		out[ref] = w
	}
	inherited := map[registry.Ref]*registry.Health{}
	for ref, h := range records {
		if w := out[ref]; w.undecided {
			if out[ref] = w.overAdopted(h, rc.rebooted); out[ref].pending || out[ref].health == h.health {
				inherited[ref] = h.health
			}
		}
	}
	r.inherited.Store(&inherited)
	nodeChecks := r.NodeChecks()
	for ref, w := range out {
		var stored *storedRecord
		if h, ok := records[ref]; ok {
			stored = &h
		}
		switch {
		case !r.starting():
		case rc.copies.claiming.Load() && (stored == nil || stored.state == registry.StateStarting):
			w.reserve()
		case stored == nil || stored.state == registry.StateDraining:
			w.pending = true // a source that starts later may have a failing node check, or a maintenance
		}
		w.addNodeChecks(nodeChecks, stored, r.defining.batches > 0)
		out[ref] = w
	}
	for ref, h := range records {
		if w := out[ref]; w.health != nil {
			w.health = keepSince(*w.health, h.health)
			out[ref] = w
		}
		if _, defined := defs[ref]; defined || !r.awaits(h.source) && r.defining.batches == 0 {
			continue
		}
		in, err := registry.DecodeInstance(ref, []byte(h.encoded))
		// Used only while draining; otherwise the record is not written.
		in.State = registry.StateDraining
		out[ref] = desiredRecord{
			instance: in, health: h.health, pending: err != nil || !draining || h.state == registry.StateStarting,
		}
	}
	for ref, h := range records {
		if w := out[ref]; w.pending {
			out[ref] = w.amend(ref, nodeChecks, h, r.defining.batches > 0)
		}
	}
	rc.addFailedStarts(out)
	rc.keepEpochs(out)
	return out
}

// Awaits reports whether the registrar is still waiting, after a restart, for a source's first call
// of Set. With that call the source can claim the instances that it had before the restart.
func (r *Registrar) Awaits(source string) bool {
	r.defining.Lock()
	defer r.defining.Unlock()
	return r.awaits(source)
}

// awaits is like Awaits, but the caller must hold r.defining.
func (r *Registrar) awaits(source string) bool {
	_, hasSet := r.defining.sources[source]
	return source != "" && !hasSet && time.Since(r.opened) < sourceGrace
}
