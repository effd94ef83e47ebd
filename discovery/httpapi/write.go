package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/httpx"
	"github.com/musterhq/muster/sdk"
)

const (
	// owner is written into what is registered here: of two processes with one id the later one has it, and
	// neither can take an instance from a registrar.
	owner      = "http"
	defaultTTL = 30
	maxTTL     = 24 * 60 * 60
)

// instance is the instance that a path names.
func instance(q *http.Request) (discovery.Ref, error) {
	return discovery.ParseRef(q.PathValue("service") + "/" + q.PathValue("id"))
}

func notRegistered(ref discovery.Ref) error {
	return httpx.Errorf(http.StatusNotFound, "instance %s is not registered: register it with PUT", ref)
}

// registry writes for who registers, and notes what his lease holds.
func (a *API) registry() (*discovery.Registry, *discovery.Noted) {
	store := &discovery.Noted{Store: a.cfg.Client}
	return discovery.NewRegistry(discovery.RegistryConfig{Store: store, Naming: a.cfg.Naming, Held: true}), store
}

func (a *API) register(w http.ResponseWriter, q *http.Request) error {
	ref, err := instance(q)
	if err != nil {
		return err
	}
	var r Registration
	raw, err := body(q, &r, "ttl")
	if err != nil {
		return err
	}
	reg := discovery.Registration{Instance: r.instance(ref)}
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
		return err // before there is a lease
	}
	lease, err := a.lease(q.Context(), &r)
	if errors.Is(err, sdk.ErrNoSpace) {
		return a.failWithoutLease(q.Context(), reg, err)
	}
	if err != nil {
		return err
	}
	registry, store := a.registry()
	if err := registry.Register(q.Context(), lease.ID, reg); err != nil {
		if r.Lease == "" {
			err = errors.Join(err, a.cfg.Client.Revoke(context.WithoutCancel(q.Context()), lease.ID))
		}
		return err
	}
	g := grant(lease)
	g.Rev = store.Rev
	httpx.WriteJSON(w, http.StatusOK, g)
	return nil
}

// failWithoutLease handles a registration for which the full store grants no lease. If it reports a
// failure of a registered instance, that is stored under the old lease. It returns refused, or a
// more precise error.
func (a *API) failWithoutLease(ctx context.Context, reg discovery.Registration, refused error) error {
	if discovery.Effective(&reg.Instance, reg.Health, nil, false).Serving() {
		return refused
	}
	registry, _ := a.registry()
	if rec, err := a.own(ctx, registry, reg.Instance.Ref(), ""); err == nil && rec.Rev != 0 {
		if err := registry.Register(ctx, rec.Lease, reg); err != nil {
			return err
		}
	}
	return refused
}

// lease grants one, or renews the one that the registration names.
func (a *API) lease(ctx context.Context, r *Registration) (sdk.Lease, error) {
	if r.Lease != "" {
		if r.TTL != 0 {
			return sdk.Lease{}, httpx.Errorf(http.StatusBadRequest, "ttl: a lease keeps the one that it was granted with: leave out ttl or lease")
		}
		return a.keepAlive(ctx, r.Lease)
	}
	if r.TTL == 0 {
		r.TTL = defaultTTL
	}
	if r.TTL < 1 || r.TTL > maxTTL {
		return sdk.Lease{}, httpx.Errorf(http.StatusBadRequest, "ttl: %d is out of range: use 1 to %d seconds", r.TTL, maxTTL)
	}
	return a.cfg.Client.Grant(ctx, time.Duration(r.TTL)*time.Second)
}

func grant(l sdk.Lease) Grant {
	return Grant{Lease: strconv.FormatInt(l.ID, 16), TTL: int64(l.TTL / time.Second), RenewEvery: (l.TTL / 3).Seconds()}
}

func leaseID(s string) (int64, error) {
	id, err := strconv.ParseInt(s, 16, 64)
	if err != nil || id <= 0 {
		return 0, httpx.Errorf(http.StatusBadRequest, "lease %q is none: write it as the registration's answer has it", s)
	}
	return id, nil
}

func (a *API) keepAlive(ctx context.Context, s string) (sdk.Lease, error) {
	id, err := leaseID(s)
	if err != nil {
		return sdk.Lease{}, err
	}
	l, err := a.cfg.Client.KeepAliveOnce(ctx, id)
	if errors.Is(err, sdk.ErrLeaseNotFound) {
		err = ended(id)
	}
	return l, err
}

func (a *API) revoke(w http.ResponseWriter, q *http.Request) error {
	id, err := leaseID(q.PathValue("lease"))
	if err != nil {
		return err
	}
	if err := a.cfg.Client.Revoke(q.Context(), id); err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// own reads an instance that was registered here, and with that lease if one is given.
func (a *API) own(ctx context.Context, r *discovery.Registry, ref discovery.Ref, lease string) (discovery.Record, error) {
	rec, ok, err := r.Get(ctx, ref)
	if err != nil {
		return rec, err
	}
	if lease != "" {
		id, err := leaseID(lease)
		if err == nil && rec.Lease != id {
			err = a.lost(id, []discovery.Loss{{Ref: ref, Now: present(&rec)}})
		}
		return rec, err
	}
	if ok && rec.Instance.Owner != owner {
		err = httpx.Errorf(http.StatusConflict, "instance %s is kept by %s, which would undo this: change it there", ref, keeper(rec.Instance.Owner))
	}
	return rec, err
}

func keeper(owner string) string {
	if owner == "" {
		return "a record that was written by hand"
	}
	return fmt.Sprintf("the registrar %q", owner)
}

func (a *API) setHealth(w http.ResponseWriter, q *http.Request) error {
	ref, err := instance(q)
	if err != nil {
		return err
	}
	var c Report
	if _, err := body(q, &c); err != nil {
		return err
	}
	h, err := c.health()
	if err != nil {
		return err
	}
	if h == nil {
		return &discovery.FieldError{Field: "status", Problem: "is missing", Remedy: "use PASSING, WARNING or CRITICAL"}
	}
	registry, _ := a.registry()
	rec, err := a.own(q.Context(), registry, ref, c.Lease)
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
		// An instance that a full store has removed instead is out of traffic, and its next renewal says so.
		err := registry.SetHealth(q.Context(), rec.Lease, map[discovery.Ref]discovery.Health{ref: *h})
		if err != nil && !errors.Is(err, discovery.ErrRemoved) {
			return err
		}
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// deregister removes an instance. Who gives his lease removes his own registration and no other. Without one it is whoever has it,
// who is told once, at the next renewal.
func (a *API) deregister(w http.ResponseWriter, q *http.Request) error {
	ref, err := instance(q)
	if err != nil {
		return err
	}
	registry, _ := a.registry()
	if lease := q.URL.Query().Get("lease"); lease != "" {
		id, err := leaseID(lease)
		if err == nil {
			err = registry.Deregister(q.Context(), id, ref)
		}
		if err != nil {
			return err
		}
		w.WriteHeader(http.StatusNoContent)
		return nil
	}
	rec, err := a.own(q.Context(), registry, ref, "")
	if err == nil && rec.Rev != 0 {
		err = registry.Evict(q.Context(), rec.Lease, ref)
	}
	if err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}
