package httpapi

import (
	"cmp"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// drain takes an instance out of traffic temporarily. The optional body sets the duration, author
// and reason.
func (a *API) drain(w http.ResponseWriter, q *http.Request) error {
	var d Decision
	if q.ContentLength != 0 {
		if err := decodeOverride(q, &d); err != nil {
			return err
		}
	}
	return a.overrideInstance(w, q, Override{State: registry.AdminDrain, Decision: d})
}

// decodeOverride decodes a body that has the fields of a Decision. It refuses a duration of 0, which
// would otherwise select the default.
func decodeOverride(q *http.Request, into any) error {
	raw, err := decodeBody(q, into, "for")
	if err != nil {
		return err
	}
	var given struct{ For *int64 }
	if json.Unmarshal(raw, &given) == nil && given.For != nil && *given.For == 0 {
		return httpx.Errorf(http.StatusBadRequest, "for: 0 is out of range: use at least 1 second, "+
			"omit the field for one day, or send DELETE to end an override")
	}
	return nil
}

func (a *API) override(w http.ResponseWriter, q *http.Request) error {
	var o Override
	if err := decodeOverride(q, &o); err != nil {
		return err
	}
	return a.overrideInstance(w, q, o)
}

func (a *API) overrideInstance(w http.ResponseWriter, q *http.Request, o Override) error {
	ref, err := pathInstance(q)
	if err != nil {
		return err
	}
	return a.storeOverride(w, q, o, func(o registry.Override, d time.Duration) (registry.Decision, error) {
		return registry.SetOverride(q.Context(), a.cfg.Client, ref, o, d)
	})
}

// pathNode returns the node name in the request's path.
func pathNode(q *http.Request) string { return strings.ToLower(q.PathValue("node")) }

func (a *API) overrideNode(w http.ResponseWriter, q *http.Request) error {
	var o Override
	if err := decodeOverride(q, &o); err != nil {
		return err
	}
	return a.storeOverride(w, q, o, func(o registry.Override, d time.Duration) (registry.Decision, error) {
		return registry.SetNodeOverride(q.Context(), a.cfg.Client, pathNode(q), o, d)
	})
}

func (a *API) storeOverride(
	w http.ResponseWriter, q *http.Request, o Override,
	set func(registry.Override, time.Duration) (registry.Decision, error),
) error {
	if o.Until != 0 || o.Rev != 0 {
		return httpx.Errorf(http.StatusBadRequest, "the fields 'until' and 'rev' are read-only: set the duration in seconds with the field 'for'")
	}
	if o.For < 0 || o.For > int64(registry.MaxOverride/time.Second) {
		return httpx.Errorf(http.StatusBadRequest, "for: %d is out of range: use 1 to %d seconds",
			o.For, int64(registry.MaxOverride/time.Second))
	}
	o.By = author(q, o.By)
	stored, err := set(registry.Override{Admin: o.State, Weight: o.Weight, By: o.By, Reason: o.Reason},
		cmp.Or(time.Duration(o.For)*time.Second, registry.DefaultOverride))
	if err != nil {
		return explainOperatorDenial(err)
	}
	answer := toOverride(&stored.Override)
	answer.Rev = stored.Rev
	httpx.WriteJSON(w, http.StatusOK, answer)
	return nil
}

// explainOperatorDenial replaces a permission error with one that names the role for overrides. The
// usual remedy would let the caller change the whole registry.
func explainOperatorDenial(err error) error {
	if !errors.Is(err, sdk.ErrPermissionDenied) || httpstatus.ReasonedDenial(err) != "" {
		return err
	}
	return httpx.Errorf(http.StatusForbidden,
		"permission denied: grant it with muster ctl role set ROLE --keep --for operator")
}

// author returns the name in the argument by, or the client's IP address if that name is empty.
func author(q *http.Request, by string) string {
	if by == "" {
		by, _, _ = net.SplitHostPort(q.RemoteAddr)
	}
	return by
}

func (a *API) resume(w http.ResponseWriter, q *http.Request) error {
	ref, err := pathInstance(q)
	if err != nil {
		return err
	}
	by, reason := q.URL.Query().Get("by"), q.URL.Query().Get("reason")
	r, err := registry.EndOverride(q.Context(), a.cfg.Client, ref, author(q, by), reason)
	return writeResumption(w, r, err)
}

func (a *API) resumeNode(w http.ResponseWriter, q *http.Request) error {
	by, reason := q.URL.Query().Get("by"), q.URL.Query().Get("reason")
	r, err := registry.EndNodeOverride(q.Context(), a.cfg.Client, pathNode(q), author(q, by), reason)
	return writeResumption(w, r, err)
}

// writeResumption names the authors of the overrides that were ended or kept, in a header each.
func writeResumption(w http.ResponseWriter, r registry.Resumption, err error) error {
	if err != nil {
		return explainOperatorDenial(err)
	}
	for _, o := range r.Ended {
		w.Header().Add("Muster-Ended-Override", url.PathEscape(o.By))
	}
	for _, o := range r.Remaining {
		w.Header().Add("Muster-Kept-Override", url.PathEscape(o.By))
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}
