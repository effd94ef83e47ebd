package httpapi

import (
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/registry"
)

const (
	defaultWait          = 10
	maxWait              = 300
	deliveryPollInterval = 10 * time.Millisecond
)

// debts returns what is owed to the clients that watch the whole registry, and to those that follow
// only some services, including one of the named ones.
func (a *API) debts(names []catalog.ServiceName) []Debt {
	debts := slices.Clone(a.cfg.Owed(registry.Prefix))
	for _, n := range names {
		debts = append(debts, a.cfg.Owed(registry.Ref{NS: n.NS, Svc: n.Name}.InstanceKey())...)
	}
	return debts
}

// awaitDelivery waits until all consumers of the services on this member (DNS, streams and direct
// watchers) have been sent the changes up to a revision, and its followers have applied them.
func (a *API) awaitDelivery(w http.ResponseWriter, q *http.Request) error {
	names, err := parseServices(q.URL.Query()["service"])
	if err != nil {
		return err
	}
	if _, err := a.visibilities(q.Context(), dcOf(q), names); err != nil {
		return err
	}
	v := q.URL.Query()
	rev, err := strconv.ParseInt(v.Get("rev"), 10, 64)
	if err != nil || rev < 1 {
		return httpx.Errorf(http.StatusBadRequest, "rev %q is not a revision: use the revision of the change to wait for", v.Get("rev"))
	}
	wait := int64(defaultWait)
	if s := v.Get("wait"); s != "" {
		if wait, err = parseSeconds("wait", s); err != nil {
			return err
		}
	}
	if wait < 0 || wait > maxWait {
		return httpx.Errorf(http.StatusBadRequest, "wait %q is out of range: use 0 to %d seconds", v.Get("wait"), maxWait)
	}
	defer a.pin(topicsOf(names...))()
	if _, err := a.require(q.Context(), topicsOf(names...)...); err != nil {
		return err
	}
	timeout := time.After(time.Duration(wait) * time.Second)
	poll := time.NewTicker(deliveryPollInterval)
	defer poll.Stop()
	respond := func(out Heard) error { //nolint:contextcheck // it uses the request's context
		if _, err := a.visibilities(q.Context(), dcOf(q), names); err != nil {
			return err // the permission may have been revoked during the wait
		}
		httpx.WriteJSON(w, http.StatusOK, out)
		return nil
	}
	var backlogs []Debt
	for notified := false; ; {
		out := Heard{Late: []string{}}
		snap := a.cfg.Source.Snapshot()
		if snap == nil || snap.Rev() < rev {
			out.Late = append(out.Late, "this member")
		} else {
			if !notified { // the catalog has reached rev, but its consumers may still be behind
				notified = true
				a.hub.wake(names, false)
				backlogs = a.debts(names)
			}
			backlogs = slices.DeleteFunc(backlogs, Debt.Paid)
			for _, d := range backlogs {
				out.Late = append(out.Late, d.String())
			}
			out.Late = append(out.Late, a.hub.lagging(names, rev)...)
			for _, n := range names {
				out.TTL = max(out.TTL, registry.DefaultDNSTTL)
				if s := snap.Service(n.NS, n.Name); s != nil {
					out.TTL = max(out.TTL, s.Policy.DNSTTL)
				}
			}
		}
		slices.Sort(out.Late)
		out.Late = slices.Compact(out.Late)
		if len(out.Late) == 0 {
			return respond(out)
		}
		select {
		case <-poll.C:
		case <-timeout:
			return respond(out)
		case <-q.Context().Done():
			return q.Context().Err()
		}
	}
}
