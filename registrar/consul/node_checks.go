package consul

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/aliases"
	"github.com/musterhq/muster/registrar/internal/consuljson"
	"github.com/musterhq/muster/registrar/internal/consulview"
	"github.com/musterhq/muster/sdk"
)

// nodeChecksFile is the name of the file that keeps the node checks. It is beside Config.File.
const nodeChecksFile = "consul-checks.json"

// A savedNodeCheck is a check without a service that a client has registered.
type savedNodeCheck struct {
	Check      consuljson.Check `json:"check"`
	Registrant string           `json:"registrant,omitempty"`
	Remote     bool             `json:"remote,omitempty"`
}

func (c savedNodeCheck) config() (registrar.NodeCheckConfig, error) {
	cfg, err := c.Check.NodeCheck()
	cfg.Check.Registrant, cfg.Check.Remote = c.Registrant, c.Remote
	return cfg, err
}

// nodeChecks keeps the clients' node checks in a file and in the registrar.
type nodeChecks struct {
	registrar *registrar.Registrar
	file      statefile.Table[savedNodeCheck]

	mu      sync.Mutex                // serializes changes and guards the fields below
	saved   map[string]savedNodeCheck // by ID
	invalid map[string]error          // the saved checks that cannot run at present
}

func (n *nodeChecks) load(cfg Config) error {
	n.registrar = cfg.Registrar
	n.file.Field = "checks"
	cfg.placeFile(&n.file.File, nodeChecksFile, "some node checks may have to be registered again")
	n.mu.Lock()
	defer n.mu.Unlock()
	err := n.applyLocked(n.file.Load())
	for id, err := range n.invalid {
		cfg.Logger.Error("cannot restore a node check that was registered on the Consul port", "id", id, "error", err)
	}
	return err
}

// vet returns the registrar's form of a check, if the registrar accepts it.
func (n *nodeChecks) vet(c savedNodeCheck) (registrar.NodeCheckConfig, error) {
	cfg, err := c.config()
	if err == nil {
		err = n.registrar.VetNodeCheck(Source, cfg)
	}
	return cfg, err
}

// applyLocked runs those of the checks that are valid now.
func (n *nodeChecks) applyLocked(checks map[string]savedNodeCheck) error {
	var valid []registrar.NodeCheckConfig
	invalid := map[string]error{}
	for id, c := range checks {
		if cfg, err := n.vet(c); err != nil {
			invalid[id] = err
		} else {
			valid = append(valid, cfg)
		}
	}
	if err := n.registrar.SetNodeChecks(Source, valid); err != nil {
		return err
	}
	n.saved, n.invalid = checks, invalid
	return nil
}

// retry starts the saved checks that were invalid at the start once they are valid, for example
// because their address has been assigned to this host.
func (n *nodeChecks) retry(ctx context.Context) {
	for len(n.problems()) > len(n.file.Problems()) && retry.Sleep(ctx, reapEvery) {
		n.mu.Lock()
		_ = n.applyLocked(n.saved) // the method problems reports what remains
		n.mu.Unlock()
	}
}

func (n *nodeChecks) problems() []string {
	problems := n.file.Problems()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(n.invalid)) {
		problems = append(problems, fmt.Sprintf("%q was not restored: %v: register it again or deregister it", id, n.invalid[id]))
	}
	return problems
}

func (n *nodeChecks) has(id string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	_, ok := n.saved[id]
	return ok
}

// set replaces a check, or removes it if c is nil. On error it changes nothing.
func (n *nodeChecks) set(id string, c *savedNodeCheck) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	next := maps.Clone(n.saved)
	delete(next, id)
	if c != nil {
		next[id] = *c
	}
	if reflect.DeepEqual(next, n.saved) && n.invalid[id] == nil {
		return nil
	}
	if err := n.file.Save(next); err != nil {
		return fmt.Errorf("the agent cannot save its node checks: %w", err)
	}
	if err := n.applyLocked(next); err != nil {
		return errors.Join(err, n.file.Save(n.saved))
	}
	return nil
}

// nodeKey returns the key that a caller must be allowed to write in order to change this node's
// checks, which affect all of its services.
func (a *API) nodeKey() string { return hostrecord.AddressKey(a.storedNode()) }

func (a *API) mayChangeNodeChecks(r *request) error {
	err := a.cfg.MayWrite(r.Context(), a.nodeKey())
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return statusError(http.StatusForbidden, "Permission denied: a node check needs "+
			"'muster ctl role grant-permission ROLE readwrite %s'; for a local role that no user has, "+
			"use '--prefix %s'",
			a.nodeKey(), hostrecord.AddressPrefix)
	}
	return err
}

func (a *API) registerNodeCheck(r *request, c consuljson.Check) error {
	if err := a.mayChangeNodeChecks(r); err != nil {
		return err
	}
	next := savedNodeCheck{Check: c, Registrant: fairshare.User(r.Context()), Remote: r.remote}
	cfg, err := a.nodeChecks.vet(next)
	if errors.Is(err, registrar.ErrForbidden) {
		return statusError(http.StatusForbidden, "%v", err)
	} else if err != nil {
		return badRequest("%v", err)
	}
	if next.Registrant == "" { // the probes cannot check the permissions of a caller without a name
		if err := aliases.Permit(r.Context(), a.cfg.MayRead, c.AliasService); err != nil {
			return err
		}
	}
	r.name = cfg.ID
	if !a.nodeChecks.has(cfg.ID) && slices.ContainsFunc(a.matches(r), func(m match) bool { return m.exact }) {
		return badRequest("CheckID %q belongs to a service of this agent: give each check its own ID", cfg.ID)
	}
	if err := a.takeOverOnNode(r, consuldef.KindNodeCheck, cfg.ID); err != nil {
		return err
	}
	if err := a.nodeChecks.set(cfg.ID, &next); err != nil {
		return err
	}
	a.awaitNodeCheck(r.Context(), cfg.ID)
	return nil
}

// avoidNodeChecks returns an error if a request adds a check to the service old, which may be nil,
// and the caller's reports for that check would reach a node check instead.
func (a *API) avoidNodeChecks(r *request, old *registration, defined definitions) error {
	for _, c := range a.cfg.Registrar.NodeChecks() {
		if slices.Contains(defined.checks, c.ID) && (old == nil || !old.Service.Has(c.ID)) && a.cfg.MayWrite(r.Context(), a.nodeKey()) == nil {
			return badRequest("CheckID %q belongs to a check of the node: deregister that check, or give each check its own ID", c.ID)
		}
	}
	return nil
}

// runningNodeCheck returns the node check with the given ID, from any source.
func (a *API) runningNodeCheck(id string) (registrar.NodeCheck, bool) {
	checks := a.cfg.Registrar.NodeChecks()
	if k := slices.IndexFunc(checks, func(c registrar.NodeCheck) bool { return c.ID == id }); k >= 0 {
		return checks[k], true
	}
	return registrar.NodeCheck{}, false
}

// namesNodeCheck reports whether a request to change a check refers to a node check, and returns an
// error if the caller may not change it. If a service has a check with the same ID, the request of
// such a caller refers to that one.
func (a *API) namesNodeCheck(r *request) (bool, error) {
	if _, runs := a.runningNodeCheck(r.name); !runs && !a.nodeChecks.has(r.name) {
		return false, nil
	}
	err := a.mayChangeNodeChecks(r)
	return err == nil || len(a.matches(r)) == 0, err
}

// reportNodeCheck is like report. It reports whether the request refers to a node check.
func (a *API) reportNodeCheck(r *request, status registry.Status, output string) (handled bool, err error) {
	if handled, err = a.namesNodeCheck(r); !handled || err != nil {
		return handled, err
	}
	c, runs := a.runningNodeCheck(r.name)
	if !runs {
		return false, nil
	}
	if err := a.takeOverOnNode(r, consuldef.KindReport, c.ID); err != nil {
		return true, err
	}
	if c.Check.Consul != nil {
		output = consulview.LimitOutput(output, c.Check.Consul.MaxOutput)
	}
	err = a.cfg.Registrar.Report(c.Key, status, output)
	if errors.Is(err, probe.ErrNotTTL) {
		return true, badRequest("CheckID %q does not have associated TTL", r.name)
	}
	if err == nil && status != c.State.Status {
		a.awaitNodeCheck(r.Context(), c.ID)
	}
	return true, err
}

// deregisterNodeCheck is like deregisterCheck. It reports whether the request refers to a node check.
func (a *API) deregisterNodeCheck(r *request) (handled bool, err error) {
	if r.name == consulnode.Maintenance {
		return true, a.setMaintenance(r, false)
	}
	if handled, err = a.namesNodeCheck(r); !handled || err != nil {
		return handled, err
	}
	if c, _ := a.runningNodeCheck(r.name); !a.nodeChecks.has(r.name) && c.Source != "" {
		return true, badRequest("check ID %q is defined by the agent's configuration source %q: remove the check there", r.name, c.Source)
	}
	if err := a.takeOverOnNode(r, consuldef.KindNodeCheck, r.name); err != nil {
		return true, err
	}
	if err := a.nodeChecks.set(r.name, nil); err != nil {
		return true, err
	}
	a.awaitNodeCheck(r.Context(), r.name)
	return true, nil
}

// awaitNodeCheck waits until the catalog shows the current state of a node check, or its absence.
// Like awaitStored, it gives up after a short time.
func (a *API) awaitNodeCheck(ctx context.Context, id string) {
	a.awaitSnapshot(ctx, a.storedNode(), func(snap *catalog.Snapshot) bool { return a.showsNodeCheck(snap, id) })
}

func (a *API) showsNodeCheck(snap *catalog.Snapshot, id string) bool {
	want, runs := a.runningNodeCheck(id)
	probing := runs && want.Kind != registry.CheckTTL
	if h, recorded := snap.Host(a.storedNode()); recorded {
		checks := consulnode.Details(h).Checks
		k := slices.IndexFunc(checks, func(c hostrecord.Check) bool { return c.ID == id })
		if runs != (k >= 0) || runs && (checks[k].Name != redact.Text(want.Name) || checks[k].Notes != redact.Text(want.Notes) ||
			!probing && consulnode.Status(checks[k]) != want.State.Status) {
			return false
		}
	}
	for _, i := range consulnode.Instances(snap, a.storedNode()) {
		var status registry.Status
		if i.Health != nil {
			status = i.Health.Checks[hostrecord.NodeCheckPrefix+id]
		}
		if i.Instance.Owner == a.storedNode() && !probing && status != want.State.Status {
			return false
		}
	}
	return true
}

// localNodeChecks returns this node's checks, including its maintenance, if the caller may read the
// node's record.
func (a *API) localNodeChecks(r *request) (checks []consulview.Check, err error) {
	if err := a.cfg.MayRead(r.Context(), a.nodeKey()); errors.Is(err, sdk.ErrPermissionDenied) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	if reason, ok := a.localMaintenance(r.Context()); ok {
		checks = append(checks, consulview.NodeMaintenance(a.nodeName(), reason))
	}
	for _, c := range a.cfg.Registrar.NodeChecks() {
		shown := hostrecord.Check{
			ID: c.ID, Name: redact.Text(c.Name), Notes: redact.Text(c.Notes), Type: hostrecord.CheckType(c.Kind.String()),
			Status: strings.ToLower(c.State.Status.String()),
		}
		if c.Source == Source ||
			c.Kind == registry.CheckTTL { // only the agent's administrator may see a command's output
			shown.Output = c.State.Output
		}
		checks = append(checks, consulview.NodeCheck(a.nodeName(), shown))
	}
	for k := range checks {
		checks[k].CreateIndex, checks[k].ModifyIndex = 0, 0 // the agent routes have no indexes
	}
	return checks, nil
}
