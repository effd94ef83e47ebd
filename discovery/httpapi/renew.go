package httpapi

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/httpx"
	"github.com/musterhq/muster/sdk"
)

// renew renews a lease, and says if something that was registered with it is no longer there. The lease is renewed all the same: it
// may hold more, and who waits for another program to leave learns by it when he may come back.
func (a *API) renew(w http.ResponseWriter, q *http.Request) error {
	l, err := a.keepAlive(q.Context(), q.PathValue("lease"))
	if err != nil {
		return err
	}
	if err := a.stands(q.Context(), l.ID); err != nil {
		return err
	}
	httpx.WriteJSON(w, http.StatusOK, grant(l))
	return nil
}

// stands tells whether all that was registered with a lease still hangs on it. What can't be found out now is found out at the next
// renewal: this one has been made.
func (a *API) stands(ctx context.Context, lease int64) error {
	reader, ok := a.cfg.Client.(leaseReader)
	if !ok {
		return nil
	}
	info, err := reader.TimeToLive(ctx, lease, true)
	if errors.Is(err, sdk.ErrLeaseNotFound) {
		return ended(lease)
	}
	if err != nil {
		return nil //nolint:nilerr // see above
	}
	if len(info.Keys) == 0 {
		return httpx.Errorf(http.StatusNotFound, "nothing is registered with lease %x any more: register again", lease)
	}
	registry, _ := a.registry()
	lost, err := registry.TakeLosses(ctx, lease, info.Keys)
	if err != nil || len(lost) == 0 {
		return nil //nolint:nilerr // see above
	}
	return a.lost(lease, lost)
}

func ended(lease int64) error {
	return httpx.Errorf(http.StatusNotFound, "lease %x has ended, and what was registered with it is gone: register again", lease)
}

// lost says what has become of registrations. Those that nobody has come first: who registers them again takes them from nobody.
func (a *API) lost(lease int64, losses []discovery.Loss) error {
	var gone, taken []string
	var by string
	for _, l := range losses {
		if l.Now == nil || a.suspect(l.Ref) {
			gone = append(gone, written(l.Ref))
			continue
		}
		taken = append(taken, written(l.Ref))
		if by = "another program"; l.Now.Instance.Owner != owner {
			by = keeper(l.Now.Instance.Owner)
		}
	}
	if len(gone) > 0 {
		return lostError{httpx.Errorf(http.StatusNotFound, "lease %x no longer holds %s: register again", lease, strings.Join(gone, ", ")), gone}
	}
	return lostError{httpx.Errorf(http.StatusConflict, "%s has registered %s since: stop one of the two or choose another id, or go on renewing until it is free",
		by, strings.Join(taken, ", ")), taken}
}

// written is an instance's name as people write it.
func written(ref discovery.Ref) string {
	if ref.NS == discovery.DefaultNamespace {
		return ref.Svc + "/" + ref.ID
	}
	return ref.Svc + "." + ref.NS + "/" + ref.ID
}

// suspect tells that who holds an instance isn't heard of any more.
func (a *API) suspect(ref discovery.Ref) bool {
	s := a.cfg.Source.Snapshot()
	if s == nil {
		return false
	}
	v := s.Instance(ref.NS, ref.Svc, ref.ID)
	return v != nil && v.Suspect
}

// present is the record, nil if there is none.
func present(rec *discovery.Record) *discovery.Record {
	if rec.Rev == 0 {
		return nil
	}
	return rec
}
