package consul

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/aliases"
	"github.com/musterhq/muster/registrar/internal/consuljson"
	"github.com/musterhq/muster/registrar/internal/consulview"
	"github.com/musterhq/muster/sdk"
)

// apiVersion is the Consul version reported to clients.
const apiVersion = "1.15.0"

func (a *API) self(r *request) error {
	// Wait for the catalog, because clients cache the data centre's name forever.
	if err := a.ready(r.Context(), false); err != nil {
		return err
	}
	address, err := consulview.OwnAddress(r.Context(), a.cfg.Registrar, a.cfg.Catalog.Snapshot())
	if err != nil {
		return err
	}
	type object = map[string]any
	return r.reply(object{
		"Config": object{
			"Datacenter": a.datacenter(), "NodeName": a.nodeName(), "NodeID": consulview.NodeID(a.storedNode()),
			"Server": false, "Version": apiVersion, "Revision": "muster",
		},
		"Member": object{"Name": a.nodeName(), "Addr": address, "Port": 0, "Status": 1, "Tags": object{"dc": a.datacenter(), "role": "node", "build": apiVersion + ":muster"}},
		"Meta":   a.nodeMeta(r),
		"Stats": object{
			"build":  object{"version": apiVersion, "revision": "muster", "prerelease": ""},
			"consul": object{"server": "false"},
		},
	})
}

// local returns this host's services in the request's namespace, from all sources.
func (a *API) local(r *request) []registrar.Service {
	ns := r.namespace()
	return slices.DeleteFunc(a.cfg.Registrar.Services(), func(s registrar.Service) bool { return s.Lapsed || s.Instance.NS != ns })
}

// readable returns the services that API.local returns, except those for which the caller may not
// read all required keys. Each function in the argument keys returns one required key of a service.
func (a *API) readable(r *request, keys ...func(registry.Ref) string) ([]registrar.Service, error) {
	return a.readableOf(r, a.local(r), keys...)
}

// readableOf is like readable, but selects from the given services.
func (a *API) readableOf(
	r *request, services []registrar.Service, keys ...func(registry.Ref) string,
) ([]registrar.Service, error) {
	if err := a.cfg.MayRead(r.Context(), registry.Prefix); !errors.Is(err, sdk.ErrPermissionDenied) {
		return services, err
	}
	var failed error
	for _, key := range keys {
		services = slices.DeleteFunc(services, func(s registrar.Service) bool {
			err := a.cfg.MayRead(r.Context(), key(registry.Ref{NS: s.Instance.NS, Svc: s.Instance.Svc}))
			if !errors.Is(err, sdk.ErrPermissionDenied) {
				failed = cmp.Or(failed, err)
			}
			return err != nil
		})
	}
	return services, failed
}

func (r *request) decode(into any) error {
	data, err := r.body()
	if err != nil {
		return err
	}
	if err := consuljson.Unmarshal(data, into); err != nil {
		return badRequest("Request decode failed: %v", err)
	}
	return nil
}

// mayChange checks that the caller may change the instance. The caller needs the same permissions
// as for writing the instance to the store directly.
func (a *API) mayChange(r *request, ref registry.Ref) error {
	if err := a.cfg.MayWrite(r.Context(), ref.InstanceKey()); err != nil {
		return err
	}
	return a.cfg.MayWrite(r.Context(), ref.HealthKey())
}

// admit validates a registration and checks that the caller may change it.
func (a *API) admit(r *request, reg registration) (ref registry.Ref, err error) {
	cfg, err := reg.config()
	if err == nil {
		ref, err = a.cfg.Registrar.Vet(Source, cfg)
	}
	switch {
	case errors.Is(err, registrar.ErrForbidden):
		return ref, statusError(http.StatusForbidden, "%v", err)
	// This error reveals that the instance exists, so check the caller's permissions first.
	case errors.Is(err, registrar.ErrDuplicate):
		return ref, cmp.Or(a.mayChange(r, ref), badRequest("%v", err))
	case err != nil:
		return ref, badRequest("%v", err)
	}
	return ref, a.mayChange(r, ref)
}

// edit calls the function "change" with the registration for id, and stores the result in its
// place. In both the argument and the result, nil means no registration. The caller needs
// permission for both the old and the new registration, because they may belong to different
// services.
func (a *API) edit(r *request, ns, id string, defined definitions, change func(old *registration) (*registration, error)) error {
	key := tableKey(ns, id)
	own := (*a.registrations.table.Load())[key]
	for _, s := range a.cfg.Registrar.Services() {
		// Reject the change if a service from another source has this ID. There is one exception:
		// if this API already holds a registration with the ID, a service with another name does
		// not block changes to that registration.
		if keyOf(&s) == key && s.Source != Source && (own == nil ||
			registry.Label(own.Service.Name) == s.Instance.Svc) {
			return cmp.Or(a.mayChange(r, s.Instance.Ref()), errOtherSource(id, s.Source))
		}
	}
	if left, ok := a.registrations.leftOut()[key]; ok {
		if err := a.mayChange(r, left.ref); err != nil {
			return err
		}
	}
	for {
		old := (*a.registrations.table.Load())[key]
		next, err := change(old)
		if err == nil && next != nil {
			next.Remote = remotePartsAfter(old, next, defined, r.remote)
		}
		var ref registry.Ref
		for _, reg := range []*registration{old, next} {
			if err == nil && reg != nil {
				// admit may call the cluster, so it must run without any lock held.
				ref, err = a.admit(r, *reg)
			}
		}
		if err == nil && next != nil {
			err = cmp.Or(a.avoidNodeChecks(r, old, defined), a.claim(r, old, next, defined))
		}
		if err == nil && (next == nil || defined.service || !reflect.DeepEqual(old.Service, next.Service)) {
			err = a.takeOverService(r, ns, id, defined.checks)
		}
		if err == nil {
			err = a.registrations.swap(key, old, next)
		}
		if err == nil {
			a.awaitEdit(r.Context(), old, next, ref)
		}
		if !errors.Is(err, errRaced) {
			return err
		}
	}
}

func errOtherSource(id, source string) error {
	return badRequest("service ID %q is defined by the agent's configuration source %q: change the service there, or use 'muster ctl service drain'", id, source)
}

// definitions lists the parts of a registration that a request defines.
type definitions struct {
	service bool
	checks  []string // by CheckID
}

// claim sets the authors in the new registration, which is the argument next. The caller becomes
// the author of the parts that the request defines. All other parts keep their previous authors.
func (a *API) claim(r *request, old, next *registration, defined definitions) error {
	user := fairshare.User(r.Context())
	if defined.service {
		next.Registrant = user
	}
	unchanged := old != nil && old.Registrant == "" && old.Definers == nil && reflect.DeepEqual(old.Service, next.Service)
	definers := map[string]string{}
	for _, c := range next.Service.Checks {
		definer := user
		if old != nil && !slices.Contains(defined.checks, c.CheckID) {
			definer = cmp.Or(old.Definers[c.CheckID], old.Registrant)
		} else if user == "" && !unchanged {
			// The caller has no user name. The check's probes therefore cannot verify later that
			// the caller may read the target of the alias, so verify that permission now.
			if err := aliases.Permit(r.Context(), a.cfg.MayRead, c.AliasService); err != nil {
				return err
			}
		}
		if definer != "" && definer != next.Registrant {
			definers[c.CheckID] = definer
		}
	}
	next.Definers = nil
	if len(definers) > 0 {
		next.Definers = definers
	}
	return nil
}

// notFound returns a 404 error, unless the caller's credentials are rejected.
func (a *API) notFound(r *request, format, id string) error {
	if err := a.cfg.MayRead(r.Context(), registry.Prefix); errors.Is(err, sdk.ErrUnauthenticated) ||
		errors.Is(err, sdk.ErrTooManyRequests) {
		return err
	}
	return statusError(http.StatusNotFound, format, id)
}

// awaitEdit waits until the catalog shows that the registration "old" was replaced with "next". ref
// names the instance of next, or that of old if next is nil.
func (a *API) awaitEdit(ctx context.Context, old, next *registration, ref registry.Ref) {
	a.awaitDefined(ctx, ref)
	if old != nil && next != nil && registry.Label(old.Service.Name) != ref.Svc {
		ref.Svc = registry.Label(old.Service.Name)
		a.awaitDefined(ctx, ref)
	}
}

// awaitDefined waits until the catalog shows the instance as the registrar defines it now, or no
// longer shows an instance that the registrar does not define.
func (a *API) awaitDefined(ctx context.Context, ref registry.Ref) {
	a.awaitStored(ctx, ref, func(stored *catalog.InstanceView) bool {
		services := a.cfg.Registrar.Services()
		k := slices.IndexFunc(services, func(s registrar.Service) bool { return s.Instance.Ref() == ref })
		if k < 0 || stored == nil {
			return k < 0 && stored == nil
		}
		want, got := services[k].Instance, &stored.Instance
		want.Epoch, want.StartUnixMS = got.Epoch, got.StartUnixMS
		if got.State == registry.StateStarting {
			want.State = got.State
		}
		return bytes.Equal(want.EncodeKnown(), got.EncodeKnown())
	})
}

// storeTimeout limits how long awaitStored waits. It allows for the registrar, which writes an
// instance's health at most once a second.
const storeTimeout = 2 * time.Second

// awaitStored waits until the catalog shows a write, so that clients read their own writes as in
// Consul. The registration is already saved on this host's disk, so a timeout is not an error.
func (a *API) awaitStored(ctx context.Context, ref registry.Ref, stored func(*catalog.InstanceView) bool) {
	node := a.cfg.Registrar.Config().Node.Name
	a.awaitSnapshot(ctx, node, func(snap *catalog.Snapshot) bool { return stored(findInstance(snap, node, ref)) })
}

// awaitSnapshot waits for a snapshot that shows a write to node, for at most storeTimeout.
func (a *API) awaitSnapshot(ctx context.Context, node string, shows func(*catalog.Snapshot) bool) {
	woken, leave := a.indexes.subscribe(topic{kind: snapshots})
	defer leave()
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	// A partial catalog shows the write through the node. A service that it follows changes in the
	// same snapshot, and one that it fetches later is at least as recent.
	if snap := a.cfg.Catalog.Snapshot(); snap != nil && snap.Partial() && a.fetch(ctx, unknownError{catalog.NodeTopic("", node)}) != nil {
		return
	}
	for ctx.Err() == nil && a.cfg.Catalog.Staleness() == 0 {
		if snap := a.indexes.latest(a.cfg.Catalog).snap; snap != nil && shows(snap) {
			return
		}
		select {
		case <-woken:
		case <-ctx.Done():
		}
	}
}

// findInstance returns an instance of the node, or nil.
func findInstance(snap *catalog.Snapshot, node string, ref registry.Ref) *catalog.InstanceView {
	if !snap.Partial() {
		return snap.Instance(ref.NS, ref.Svc, ref.ID)
	}
	for _, i := range slices.Concat(snap.Node(node), snap.NodeWorkers(node)) {
		if i.Instance.Ref() == ref {
			return i
		}
	}
	return nil
}

func (a *API) register(r *request) error {
	var s consuljson.Service
	replace, err := r.flag("replace-existing-checks")
	if err = cmp.Or(err, r.decode(&s)); err != nil {
		return err
	}
	s.Namespace = strings.ToLower(cmp.Or(s.Namespace, r.namespace()))
	defined := definitions{service: true}
	for _, c := range s.Checks {
		defined.checks = append(defined.checks, c.CheckID)
	}
	return a.edit(r, s.Namespace, s.ID, defined, func(old *registration) (*registration, error) {
		next := &registration{Service: s}
		if old == nil {
			return next, nil
		}
		next.Maintenance, next.Reason = old.Maintenance, old.Reason
		for _, c := range old.Service.Checks {
			if !replace && !s.Has(c.CheckID) {
				next.Service = next.Service.With(c)
			}
		}
		return next, nil
	})
}

// editKnown is like edit, but the registration must exist.
func (a *API) editKnown(r *request, id string, defined definitions, change func(registration) *registration) error {
	return a.edit(r, r.namespace(), id, defined, func(old *registration) (*registration, error) {
		if old == nil {
			return nil, a.notFound(r, "Unknown service ID %q: specify the ID, not the name, and send the request to the agent that registered the service", id)
		}
		return change(*old), nil
	})
}

func (a *API) deregister(r *request) error {
	key := tableKey(r.namespace(), r.name)
	if left, ok := a.registrations.leftOut()[key]; ok {
		if err := a.mayChange(r, left.ref); err != nil {
			return err
		}
		return a.registrations.forget(key)
	}
	return a.editKnown(r, r.name, definitions{}, func(registration) *registration { return nil })
}
