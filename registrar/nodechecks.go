package registrar

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// NodeCheckConfig describes a check of the host itself. Its status counts for each of the host's
// instances, as if it were one of their own checks.
type NodeCheckConfig struct {
	// ID is free text that is unique on this host. Name and Notes are informational. All three are
	// stored in the cluster.
	ID, Name, Notes string
	// Check defines the check. Its ID is ignored.
	Check CheckConfig
	// Trust limits the target and kind of the check. With TrustNone, it may reach only this host.
	Trust Trust
}

// NodeCheck is a check of the host and its state.
type NodeCheck struct {
	NodeCheckConfig
	// Source is the name given to SetNodeChecks.
	Source string
	Kind   registry.CheckKind
	// Key names the check for [Registrar.Report].
	Key   probe.Key
	State probe.State
}

// maxNodeNotes limits the notes of a node check, so that all checks fit in the host's record.
const maxNodeNotes = 1024

// nodeNamespace is the namespace in the keys of node checks. No instance has it, because it is a
// reserved word.
const nodeNamespace = "node"

// A nodeDefinition is a node check in the form of an instance that is never registered. Node checks
// thus follow the rules for other checks.
type nodeDefinition struct {
	definition
	config NodeCheckConfig
}

func (d *nodeDefinition) key() probe.Key {
	return probe.Key{Instance: d.instance.Ref(), Check: d.order[0]}
}

// service returns a service whose only check is c.
func (c NodeCheckConfig) service() ServiceConfig {
	c.Check.ID = "result"
	return ServiceConfig{
		Foreign: true, NS: registry.DefaultNamespace, Name: "host",
		ID: "host", Checks: []CheckConfig{c.Check}, Trust: c.Trust,
	}
}

// SetNodeChecks replaces the node checks of a source. If any check is rejected, nothing changes.
// Unchanged checks keep their state.
//
// After a restart, the instances keep the stored statuses of node checks until the batch of
// [Options.OnBatch] ends.
func (r *Registrar) SetNodeChecks(source string, checks []NodeCheckConfig) error {
	if source == "" {
		return invalid("a source name is required")
	}
	if len(checks) > maxChecks {
		return invalid("there are %d node checks: use at most %d", len(checks), maxChecks)
	}
	defer r.reports.save(true)
	r.defining.Lock()
	defer r.defining.Unlock()
	old := r.nodeDefinitions()
	next := maps.Clone(old)
	if next == nil {
		next = map[string]nodeDefinition{}
	}
	maps.DeleteFunc(next, func(_ string, d nodeDefinition) bool { return d.source() == source })
	for _, c := range checks {
		d, err := r.defineNodeCheck(source, c)
		if err != nil {
			return err
		}
		if _, twice := next[c.ID]; twice {
			return invalid("node check %q is %w: use a unique id for each check", c.ID, ErrDuplicate)
		}
		next[c.ID] = d
	}
	if len(old)+len(next) == 0 || reflect.DeepEqual(old, next) {
		return nil
	}
	defer r.wakeReconciler()
	defer r.nodeChanges.Add(1)
	return r.rebuildWith(next)
}

// VetNodeCheck returns the error that SetNodeChecks would return for a check.
func (r *Registrar) VetNodeCheck(source string, c NodeCheckConfig) error {
	r.defining.Lock()
	defer r.defining.Unlock()
	_, err := r.defineNodeCheck(source, c)
	return err
}

// defineNodeCheck validates c. The caller holds r.defining.
func (r *Registrar) defineNodeCheck(source string, c NodeCheckConfig) (nodeDefinition, error) {
	old, had := r.nodeDefinitions()[c.ID]
	if had && old.source() == source && reflect.DeepEqual(old.config, c) {
		return old, nil
	}
	cfg, s := r.Config(), c.service()
	d, err := cfg.definition(&s, placeholderAddr)
	if err = cmp.Or(c.validate(), err); err == nil && s.Trust == TrustNone {
		err = cfg.confine(&s, d)
	}
	if err == nil && had && old.source() != source {
		err = fmt.Errorf("it is %w by the source %q: use a different id", ErrDuplicate, old.source())
	}
	if err == nil {
		d, err = r.defineService(&cfg, source, s)
	}
	if err != nil {
		return nodeDefinition{}, invalid("node check %q: %w", probe.Clip(redact.Text(c.ID), registry.MaxText), err)
	}
	// The target does not depend on the host's address, because the service has no ports.
	d.instance.NS, d.instance.Svc, d.instance.ID, d.unresolved = nodeNamespace, "check", registry.LocalID(
		cfg.Node.Name, c.ID,
	), false
	return nodeDefinition{d, c}, nil
}

func (c NodeCheckConfig) validate() error {
	switch {
	case c.ID == "":
		return errors.New("name: a check name is required")
	case c.ID == "serfHealth" || c.ID == "_node_maintenance":
		return errors.New("id: the ID is that of a built-in check: choose another one")
	case max(len(c.ID), len(c.Name)) > registry.MaxText:
		return fmt.Errorf("the ID or the name is too long: use at most %d bytes", registry.MaxText)
	case !utf8.ValidString(c.ID) || strings.ContainsFunc(c.ID, unicode.IsControl):
		return errors.New("id: the ID has unprintable characters: remove them")
	case redact.Text(c.ID) != c.ID:
		return errors.New("id: the ID contains credentials, and would be stored in the cluster: specify another id")
	case len(c.Notes) > maxNodeNotes:
		return fmt.Errorf("notes: has %d bytes: use at most %d", len(c.Notes), maxNodeNotes)
	}
	return nil
}

// nodeDefinitions returns the node checks by ID. The map is immutable.
func (r *Registrar) nodeDefinitions() map[string]nodeDefinition {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.nodeDefs
}

// withNodeChecks returns defs plus the definitions of the node checks.
func withNodeChecks(defs map[registry.Ref]definition, checks map[string]nodeDefinition) map[registry.Ref]definition {
	if len(checks) == 0 {
		return defs
	}
	all := maps.Clone(defs)
	for _, d := range checks {
		all[d.instance.Ref()] = d.definition
	}
	return all
}

// NodeChecks returns the node checks of all sources, sorted by ID.
func (r *Registrar) NodeChecks() (checks []NodeCheck) {
	defs := r.nodeDefinitions()
	for _, id := range slices.Sorted(maps.Keys(defs)) {
		d := defs[id]
		state, _ := r.runner.State(d.key())
		state.Status = registry.Worst(state.Status)
		checks = append(checks, NodeCheck{d.config, d.source(), d.checks[d.key().Check].Kind, d.key(), state})
	}
	return checks
}

// addNodeChecks adds the statuses of the node checks to the health of w. The argument stored is the
// instance's stored record, or nil. If keep is set, node checks that only the stored record has
// remain.
func (w *desiredRecord) addNodeChecks(checks []NodeCheck, stored *storedRecord, keep bool) {
	var before map[string]registry.Status
	if stored != nil && stored.health != nil {
		before = stored.health.Checks
	}
	statuses, since := map[string]registry.Status{}, int64(0)
	for key, status := range before {
		if keep && isNodeCheck(key) {
			statuses[key] = status
		}
	}
	for _, c := range checks {
		key := hostrecord.NodeCheckPrefix + c.ID
		status, known := before[key]
		switch {
		case c.State.Decided || c.Kind == registry.CheckTTL:
			status = c.State.Status
			w.failed = w.failed || !status.Serving()
		case known: // a restart must not move instances into or out of traffic
		case stored != nil:
			continue // a new check has no effect on a running instance until it is decided
		default:
			status = c.State.Status
		}
		statuses[key], since = status, max(since, c.State.Since.UnixMilli())
	}
	w.health = withNodeStatuses(w.health, statuses, since)
	if followsDrain(checks) && w.instance.State != registry.StateStarting {
		w.followDrain()
	}
}

// amend applies the node checks to the stored record h, which the pending record w otherwise leaves
// unchanged. A record can be pending for as long as the TTL of one of its checks.
func (w desiredRecord) amend(ref registry.Ref, checks []NodeCheck, h storedRecord, keep bool) desiredRecord {
	next := desiredRecord{health: h.health}
	next.addNodeChecks(checks, &h, keep)
	if next.health.SameStatus(h.health) {
		return w
	}
	in, err := registry.DecodeInstance(ref, []byte(h.encoded))
	if err == nil {
		w.instance, w.health, w.amended = in, next.health, true
	}
	return w
}

func isNodeCheck(key string) bool { return strings.HasPrefix(key, hostrecord.NodeCheckPrefix) }

// withNodeStatuses returns own, which may be nil, with its node checks replaced by the given ones.
// The argument since is the time of their last change, in Unix milliseconds.
func withNodeStatuses(own *registry.Health, statuses map[string]registry.Status, since int64) *registry.Health {
	var h registry.Health
	if own != nil {
		h = *own
	}
	had := false
	for key := range h.Checks {
		had = had || isNodeCheck(key)
	}
	if !had && len(statuses) == 0 {
		return own
	}
	checks := maps.Clone(statuses)
	h.Status = registry.StatusPassing
	for key, status := range h.Checks {
		if !isNodeCheck(key) {
			checks[key], h.Status = status, registry.Worst(h.Status, status)
		}
	}
	if len(checks) == 0 {
		return nil
	}
	h.Checks = checks
	if h.Status == registry.StatusPassing {
		h.Reason, h.SinceUnixMS = "", max(h.SinceUnixMS, since)
	}
	for _, key := range slices.Sorted(maps.Keys(statuses)) {
		if worst := registry.Worst(h.Status, statuses[key]); worst != h.Status {
			h.Status, h.SinceUnixMS = worst, since
			h.Reason = hostrecord.NodeCheckReason(strings.TrimPrefix(key, hostrecord.NodeCheckPrefix))
		}
	}
	return &h
}
