package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/sdk"
)

const (
	// The constant owner is the Owner of all instances registered over HTTP. A later HTTP
	// registration with the same ID can therefore take over such a record. It cannot take over a
	// registrar's instance, which has a different owner.
	owner      = "http"
	defaultTTL = 30
	maxTTL     = 24 * 60 * 60
)

// pathInstance returns the instance name in the request's path.
func pathInstance(q *http.Request) (registry.Ref, error) {
	return registry.ParseRef(q.PathValue("service") + "/" + q.PathValue("id"))
}

func notRegistered(ref registry.Ref) error {
	return httpx.Errorf(http.StatusNotFound, "instance %s is not registered: register it with PUT", ref)
}

// The registry method returns a Registry with registry.Config.Held set, so that it writes
// marker keys. The second result is the Registry's store, which records the revision of each write.
func (a *API) registry() (*registry.Registry, *registry.Noted) {
	store := &registry.Noted{Store: a.cfg.Client}
	return registry.New(registry.Config{Store: store, Naming: a.cfg.Naming, Held: true}), store
}

func (a *API) register(w http.ResponseWriter, q *http.Request) error {
	ref, err := pathInstance(q)
	if err != nil {
		return err
	}
	var r Registration
	raw, err := decodeBody(q, &r, "ttl")
	if err != nil {
		return explainCheck(err)
	}
	reg := registry.Registration{Instance: r.instance(ref)}
	a.fillNode(q, &reg.Instance)
	markZeros(&reg.Instance, raw)
	if reg.Health, err = r.health(); err != nil {
		return err
	}
	if reg.Health != nil {
		reg.Health.SinceUnixMS = time.Now().UnixMilli()
	}
	checked := reg.Instance
	checked.Normalize()
	if err := checked.Validate(a.cfg.Naming); err != nil {
		return err // fail before a lease is granted
	}
	lease, err := a.leaseFor(q.Context(), &r)
	if errors.Is(err, sdk.ErrNoSpace) {
		return a.failWithoutLease(q.Context(), reg, err)
	}
	if err != nil {
		return err
	}
	registrations, store := a.registry()
	if err := registrations.Register(q.Context(), lease.ID, reg); err != nil {
		if r.Lease == "" {
			err = errors.Join(err, a.cfg.Client.Revoke(context.WithoutCancel(q.Context()), lease.ID))
		}
		return err
	}
	g := toGrant(lease)
	g.Rev = store.Rev
	httpx.WriteJSON(w, http.StatusOK, g)
	return nil
}

// fillNode gives an instance its default node, if it names none. A script may register an instance
// of another host, which the drain of the script's host must not cover.
func (a *API) fillNode(q *http.Request, in *registry.Instance) {
	if in.Node != "" {
		return
	}
	verified := a.cfg.HasLocalRoles != nil && a.cfg.HasLocalRoles(q.Context())
	named := callersNode(q)
	local := func(e registry.Endpoint) bool { return a.cfg.IsLocalAddr == nil || a.cfg.IsLocalAddr(e.Addr) }
	if verified || named != "" || slices.ContainsFunc(in.Endpoints, local) {
		in.Node = cmp.Or(a.cfg.Node, named)
	}
	in.NodeAssumed = in.Node != "" && !verified
}

// callersNode returns the default node of the host that a request names, or "" if it names none.
func callersNode(q *http.Request) string {
	host, _ := url.PathUnescape(q.Header.Get("Muster-Host")) // empty if malformed
	pod, _ := url.PathUnescape(q.Header.Get("Muster-Pod"))
	return registry.RemoteNode(host, pod)
}

// explainCheck adds the remedy to the error for a registration that has a field for checks.
func explainCheck(err error) error {
	if !strings.Contains(strings.ToLower(err.Error()), `field "check`) {
		return err
	}
	return httpx.Errorf(http.StatusBadRequest, "%v; this route runs no checks: register at an agent's "+
		"/v1/agent/services/ID, or run the check in the program and report its result to the instance's /health", err)
}

// failWithoutLease handles a registration when the store is too full to grant a lease. If the
// registration marks an existing instance as unhealthy, it is still written, under the instance's
// old lease.
//
// The result is never nil. It is the error of that write if the write fails, and otherwise the
// error passed in the parameter refused.
func (a *API) failWithoutLease(ctx context.Context, reg registry.Registration, refused error) error {
	if registry.Effective(&reg.Instance, reg.Health, nil, false).Serving() {
		return refused
	}
	registrations, _ := a.registry()
	if rec, err := a.getOwned(ctx, registrations, reg.Instance.Ref(), ""); err == nil && rec.Rev != 0 {
		if err := registrations.Register(ctx, rec.Lease, reg); err != nil {
			return err
		}
	}
	return refused
}

// leaseFor renews the lease that r names, or grants a new one.
func (a *API) leaseFor(ctx context.Context, r *Registration) (sdk.Lease, error) {
	if r.Lease != "" {
		if r.TTL != 0 {
			return sdk.Lease{}, httpx.Errorf(http.StatusBadRequest, "ttl: the TTL of an existing lease cannot be changed: omit ttl or lease")
		}
		return a.keepAlive(ctx, r.Lease)
	}
	r.TTL = cmp.Or(r.TTL, defaultTTL)
	if r.TTL < 1 || r.TTL > maxTTL {
		return sdk.Lease{}, httpx.Errorf(http.StatusBadRequest, "ttl: %d is out of range: use 1 to %d seconds", r.TTL, maxTTL)
	}
	return a.cfg.Client.Grant(ctx, time.Duration(r.TTL)*time.Second)
}

func toGrant(l sdk.Lease) Grant {
	return Grant{Lease: strconv.FormatInt(l.ID, 16), TTL: int64(l.TTL / time.Second), RenewEvery: (l.TTL / 3).Seconds()}
}

func parseLeaseID(s string) (int64, error) {
	id, err := strconv.ParseInt(s, 16, 64)
	if err != nil || id <= 0 {
		return 0, httpx.Errorf(http.StatusBadRequest, "lease %q is invalid: use the value from the registration response", s)
	}
	return id, nil
}

func (a *API) keepAlive(ctx context.Context, s string) (sdk.Lease, error) {
	id, err := parseLeaseID(s)
	if err != nil {
		return sdk.Lease{}, err
	}
	l, err := a.cfg.Client.KeepAliveOnce(ctx, id)
	if errors.Is(err, sdk.ErrLeaseNotFound) {
		err = leaseEndedError(id)
	}
	return l, err
}

func (a *API) revoke(w http.ResponseWriter, q *http.Request) error {
	id, err := parseLeaseID(q.PathValue("lease"))
	if err != nil {
		return err
	}
	if err := a.cfg.Client.Revoke(q.Context(), id); err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// getOwned reads an instance and checks its ownership. If the lease argument is not empty, the
// instance must be attached to that lease. Otherwise the instance must have been registered over
// HTTP.
func (a *API) getOwned(
	ctx context.Context, r *registry.Registry, ref registry.Ref, lease string,
) (registry.Record, error) {
	rec, ok, err := r.Get(ctx, ref)
	if err != nil {
		return rec, err
	}
	if lease != "" {
		id, err := parseLeaseID(lease)
		if err == nil && rec.Lease != id {
			loss := registry.Loss{Ref: ref}
			if ok {
				loss.Now = &rec
			}
			err = a.lossError(ctx, id, []registry.Loss{loss})
		}
		return rec, err
	}
	if ok && rec.Instance.Owner != owner {
		err = httpx.Errorf(http.StatusConflict, "instance %s is managed by %s, which would undo this change: make the change through that owner", ref, describeOwner(rec.Instance.Owner))
	}
	return rec, err
}

func describeOwner(owner string) string {
	if owner == "" {
		return "an unknown owner (the record was written by hand)"
	}
	return fmt.Sprintf("the registrar %q", owner)
}

func (a *API) setHealth(w http.ResponseWriter, q *http.Request) error {
	ref, err := pathInstance(q)
	if err != nil {
		return err
	}
	var c Report
	if _, err := decodeBody(q, &c); err != nil {
		return err
	}
	if strings.EqualFold(c.Status, registry.StatusDraining.String()) {
		return a.drainSelf(w, q, ref, c.Lease)
	}
	h, err := c.health()
	if err != nil {
		return err
	}
	if h == nil {
		return &registry.FieldError{Field: "status", Problem: "is missing", Remedy: "use PASSING, WARNING or CRITICAL"}
	}
	reg, _ := a.registry()
	rec, err := a.getOwned(q.Context(), reg, ref, c.Lease)
	if err != nil {
		return err
	}
	if rec.Rev == 0 {
		return notRegistered(ref)
	}
	if old := rec.Health; old == nil || !old.SameStatus(h) || old.Reason != h.Reason {
		h.SinceUnixMS = time.Now().UnixMilli()
		if old != nil {
			h.Transitions = old.Transitions + 1
		}
		// ErrRemoved is not a failure here. It means that the instance was deleted because the
		// store is out of space. The instance then gets no traffic, and the next lease renewal
		// reports the removal.
		err := reg.SetHealth(q.Context(), rec.Lease, map[registry.Ref]registry.Health{ref: *h})
		if err != nil && !errors.Is(err, registry.ErrRemoved) {
			return err
		}
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// drainSelf stores that an instance is about to stop. Unlike an override, that needs no operator's
// permissions, and ends with the registration, so it cannot affect a successor with the same ID.
func (a *API) drainSelf(w http.ResponseWriter, q *http.Request, ref registry.Ref, lease string) error {
	if lease == "" {
		return httpx.Errorf(http.StatusBadRequest, "lease: is missing: only the holder of the lease may "+
			"report DRAINING; to drain another program's instance, use the route /drain")
	}
	reg, _ := a.registry()
	rec, err := a.getOwned(q.Context(), reg, ref, lease)
	if err != nil {
		return err
	}
	drained := registry.Registration{Instance: rec.Instance, Health: rec.Health, Prev: &rec}
	drained.Instance.State = registry.StateDraining
	if err := reg.Register(q.Context(), rec.Lease, drained); err != nil && !errors.Is(err, registry.ErrRemoved) {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// deregister removes an instance. If the request has a lease parameter, the instance is removed
// only if it is attached to that lease. Otherwise it is removed unconditionally, and the next
// renewal of its lease reports the instance as lost. Later renewals do not report it again.
func (a *API) deregister(w http.ResponseWriter, q *http.Request) error {
	ref, err := pathInstance(q)
	if err != nil {
		return err
	}
	registry, _ := a.registry()
	if lease := q.URL.Query().Get("lease"); lease != "" {
		id, err := parseLeaseID(lease)
		if err == nil {
			err = registry.Deregister(q.Context(), id, ref)
		}
		if err != nil {
			return err
		}
		w.WriteHeader(http.StatusNoContent)
		return nil
	}
	rec, err := a.getOwned(q.Context(), registry, ref, "")
	if err == nil && rec.Rev != 0 {
		err = registry.Evict(q.Context(), rec.Lease, ref)
	} else if err == nil {
		err = a.removeKept(q.Context(), ref)
	}
	if err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// removeKept ends the traffic of an instance that has expired but is kept. It needs no permission for an
// instance that is not.
func (a *API) removeKept(ctx context.Context, ref registry.Ref) error {
	r, err := a.cfg.Client.Get(asMember(ctx), kept.Key(ref))
	if errors.Is(err, sdk.ErrPermissionDenied) || (err == nil && len(r.KVs) == 0) {
		return nil
	}
	_, err = a.cfg.Client.Txn(ctx, sdk.Txn{Then: []sdk.Op{sdk.OpDelete(kept.Key(ref))}})
	return explainDenial(err, keyspace.Kept)
}
