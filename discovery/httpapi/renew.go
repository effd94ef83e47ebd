package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// renew renews a lease. It returns an error if one of the lease's registrations was removed or
// taken over, but renews the lease all the same. The lease may have other instances, and its client
// may be polling this route until another program releases an instance ID.
func (a *API) renew(w http.ResponseWriter, q *http.Request) error {
	l, err := a.keepAlive(q.Context(), q.PathValue("lease"))
	if err != nil {
		return err
	}
	if err := a.checkRegistrations(q.Context(), l.ID); err != nil {
		return err
	}
	httpx.WriteJSON(w, http.StatusOK, toGrant(l))
	return nil
}

// checkRegistrations returns an error if the lease has lost a registration. It ignores store
// errors, because the renewal has succeeded and the next one checks again.
func (a *API) checkRegistrations(ctx context.Context, lease int64) error {
	reader, ok := a.cfg.Client.(leaseReader)
	if !ok {
		return nil
	}
	info, err := reader.TimeToLive(ctx, lease, true)
	if errors.Is(err, sdk.ErrLeaseNotFound) {
		return leaseEndedError(lease)
	}
	if err != nil {
		return nil //nolint:nilerr // see above
	}
	if len(info.Keys) == 0 {
		return httpx.Errorf(http.StatusNotFound,
			"nothing is registered with lease %016x any more: register again", lease)
	}
	registry, _ := a.registry()
	lost, err := registry.TakeLosses(ctx, lease, info.Keys)
	if err != nil || len(lost) == 0 {
		return nil //nolint:nilerr // see above
	}
	return a.lossError(ctx, lease, lost)
}

func leaseEndedError(lease int64) error {
	return httpx.Errorf(http.StatusNotFound,
		"lease %016x has ended, and its registrations were removed: register again", lease)
}

// lossError returns the error for lost registrations. Some may have been removed, and others taken
// over by another program. If there are both kinds, the error lists the removed ones, because they
// can be registered again without displacing anyone.
func (a *API) lossError(ctx context.Context, lease int64, losses []registry.Loss) error {
	var gone, taken []string
	var by string
	for _, l := range losses {
		if l.Now == nil || a.isSuspect(ctx, l.Now) {
			gone = append(gone, formatRef(l.Ref))
			continue
		}
		taken = append(taken, formatRef(l.Ref))
		by = "another program"
		if l.Now.Instance.Owner != owner {
			by = describeOwner(l.Now.Instance.Owner)
		}
	}
	if len(gone) > 0 {
		return lostError{httpx.Errorf(http.StatusNotFound,
			"lease %016x is no longer attached to %s: register again", lease, strings.Join(gone, ", ")), gone}
	}
	return lostError{httpx.Errorf(http.StatusConflict, "%s has taken over %s: stop one of the two programs, choose another id, or keep renewing until the id is free",
		by, strings.Join(taken, ", ")), taken}
}

// formatRef formats ref in the form that registry.ParseRef accepts.
func formatRef(ref registry.Ref) string {
	if ref.NS == registry.DefaultNamespace {
		return ref.Svc + "/" + ref.ID
	}
	return ref.Svc + "." + ref.NS + "/" + ref.ID
}

// isSuspect reports whether the lease of an instance is overdue.
func (a *API) isSuspect(ctx context.Context, rec *registry.Record) bool {
	s, ref := a.cfg.Source.Snapshot(), rec.Ref
	if s == nil {
		return false
	}
	if !s.Knows(catalog.ServiceTopic(ref.NS, ref.Svc)) {
		// Read the one key instead of following the service. After an error, the next renewal
		// checks again.
		r, err := a.cfg.Client.Get(asMember(ctx), fmt.Sprintf("%s%016x", registry.SuspectMark, uint64(rec.Lease)))
		return err == nil && len(r.KVs) > 0
	}
	v := s.Instance(ref.NS, ref.Svc, ref.ID)
	return v != nil && v.Suspect
}
