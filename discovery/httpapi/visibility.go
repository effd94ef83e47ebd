package httpapi

import (
	"context"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// A visibility says which optional instance fields a caller may see. Each such field is stored
// under its own keys, and the caller needs read permission for those keys. The serving flag and the
// weight are always visible, because DNS exposes them.
type visibility struct {
	health    bool // the caller may see the checks' status and reason
	overrides bool // the caller may see instance and node overrides
	suspects  bool // the caller may see which leases are overdue
}

var fullVisibility = visibility{true, true, true}

// The visibility method returns which optional fields of a service the caller may currently see. It
// returns an error if the caller may not read the service at all. Call it after taking the
// snapshot, so that a caller never sees changes made after its permission was revoked.
func (a *API) visibility(ctx context.Context, dc string, n catalog.ServiceName) (visibility, error) {
	err := a.permit(ctx, dc, registry.Prefix)
	if err == nil {
		return fullVisibility, nil
	}
	if n == (catalog.ServiceName{}) {
		// a list or count of all services needs permission for the whole registry
		return visibility{}, err
	}
	of := registry.Ref{NS: n.NS, Svc: n.Name}
	if err := a.permit(ctx, dc, of.InstanceKey()); err != nil {
		return visibility{}, err
	}
	may := func(prefix string) bool { return a.permit(ctx, dc, prefix) == nil }
	return visibility{
		health:    may(of.HealthKey()),
		overrides: may(of.OverrideKey()) && may(registry.NodeOverrideKey("")),
		suspects:  may(registry.SuspectMark),
	}, nil
}

// visibilities returns the visibility of each service, or an error if the caller may not read one
// of them.
func (a *API) visibilities(ctx context.Context, dc string, names []catalog.ServiceName) ([]visibility, error) {
	out := make([]visibility, len(names))
	for i, n := range names {
		var err error
		if out[i], err = a.visibility(ctx, dc, n); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// status returns an instance's status as derived from the visible fields. It returns UNKNOWN if the
// instance gets no traffic for a reason that the caller may not see.
func (s visibility) status(v *catalog.InstanceView) registry.Status {
	if s == fullVisibility {
		return v.Status
	}
	health, decision := v.Health, v.Override
	if !s.health {
		health = nil
	}
	if !s.overrides {
		decision = nil
	}
	st := registry.Effective(&v.Instance, health, decision, v.Suspect && s.suspects)
	if st.Serving() && st != registry.StatusSuspect && st != v.Status && !v.Serving {
		return registry.StatusUnknown
	}
	return st
}

// etagSuffix distinguishes the ETags of responses with different visibility.
func (s visibility) etagSuffix() string {
	var b strings.Builder
	for i, sees := range []bool{s.health, s.overrides, s.suspects} {
		if !sees {
			b.WriteByte("hds"[i])
		}
	}
	return b.String()
}

// asMember returns a context without the caller's identity, so that store calls use the member's
// permissions. Their results must be filtered by the caller's visibility.
func asMember(ctx context.Context) context.Context { return valueless{ctx} }

type valueless struct{ context.Context }

func (valueless) Value(any) any { return nil }

// catchUpTimeout is how long a request waits for the source to catch up before it uses the last
// known state.
const catchUpTimeout = time.Second

// syncSource waits until the source includes all acknowledged writes, and reports whether it
// succeeded.
func (a *API) syncSource(ctx context.Context) bool {
	if a.cfg.Await == nil || a.cfg.Source.Staleness() > 0 && a.cfg.Source.Snapshot() != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(asMember(ctx), catchUpTimeout)
	defer cancel()
	r, err := a.cfg.Client.Get(ctx, registry.Prefix, sdk.WithCountOnly())
	return err == nil && a.cfg.Await(ctx, r.Header.Revision) == nil
}
