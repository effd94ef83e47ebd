package httpapi

import (
	"context"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/sdk"
)

// sight is what a caller may see of a service whose registrations he may read: what others say of them has keys of its own. Which
// instances get traffic, and with which weight, is no secret: DNS says so to everybody.
type sight struct {
	health    bool // how an instance is, and why
	decisions bool // what operators have decided about instances and nodes
	suspects  bool // whose registrar isn't heard of
}

var all = sight{true, true, true}

// sight asks what the caller may see of a service now. The error says that he may not see the service at all. It has to be asked
// after the state was taken that he is to be told, so that whoever lost a permission hears nothing of what came later.
func (a *API) sight(ctx context.Context, n catalog.ServiceName) (sight, error) {
	err := a.permit(ctx, discovery.Prefix)
	if err == nil {
		return all, nil
	}
	if n == (catalog.ServiceName{}) {
		return sight{}, err // a list of all, or a count, tells of each
	}
	of := discovery.Ref{NS: n.NS, Svc: n.Name}
	if err := a.permit(ctx, of.InstanceKey()); err != nil {
		return sight{}, err
	}
	may := func(prefix string) bool { return a.permit(ctx, prefix) == nil }
	return sight{
		health:    may(of.HealthKey()),
		decisions: may(of.OverrideKey()) && may(discovery.NodeOverrideKey("")),
		suspects:  may(discovery.SuspectMark),
	}, nil
}

// sights asks about several services. The error says that one of them is closed to the caller.
func (a *API) sights(ctx context.Context, names []catalog.ServiceName) ([]sight, error) {
	out := make([]sight, len(names))
	for i, n := range names {
		var err error
		if out[i], err = a.sight(ctx, n); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// status is an instance's as far as the caller could work it out himself; UNKNOWN if it gets no traffic for a reason that is closed
// to him.
func (s sight) status(v *catalog.InstanceView) discovery.Status {
	if s == all {
		return v.Status
	}
	health, decision := v.Health, v.Override
	if !s.health {
		health = nil
	}
	if !s.decisions {
		decision = nil
	}
	st := discovery.Effective(&v.Instance, health, decision, v.Suspect && s.suspects)
	if st.Serving() && !v.Serving {
		return discovery.StatusUnknown
	}
	return st
}

// mark tells representations for different callers apart, in an ETag.
func (s sight) mark() string {
	var b strings.Builder
	for i, sees := range []bool{s.health, s.decisions, s.suspects} {
		if !sees {
			b.WriteByte("hds"[i])
		}
	}
	return b.String()
}

// asMember is a request's context whose calls are made for this part of the member, not for the caller. What they bring goes through
// the caller's sight, as does what the member has in memory.
func asMember(ctx context.Context) context.Context { return valueless{ctx} }

type valueless struct{ context.Context }

func (valueless) Value(any) any { return nil }

// catchUp is how long a request waits for what was written before it. Then it goes on with what is known: the store is away.
const catchUp = time.Second

// fresh has the source catch up with all that was acknowledged before, and tells whether it has.
func (a *API) fresh(ctx context.Context) bool {
	if a.cfg.Await == nil || a.cfg.Source.Staleness() > 0 && a.cfg.Source.Snapshot() != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(asMember(ctx), catchUp)
	defer cancel()
	r, err := a.cfg.Client.Get(ctx, discovery.Prefix, sdk.WithCountOnly())
	return err == nil && a.cfg.Await(ctx, r.Header.Revision) == nil
}
