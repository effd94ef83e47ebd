package httpapi

import (
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/httpx"
)

const (
	defaultWait = 10
	maxWait     = 300
	lookEvery   = 10 * time.Millisecond
)

// overridden tells whether operators have decided something about any instance.
func overridden(snap *catalog.Snapshot, names []catalog.ServiceName) bool {
	return slices.ContainsFunc(names, func(n catalog.ServiceName) bool {
		s := snap.Service(n.NS, n.Name)
		return s != nil && slices.ContainsFunc(s.WithWorkers(), func(i *catalog.InstanceView) bool { return i.Override != nil })
	})
}

// heard waits until everybody who follows services at this member has been sent what happened up to a revision: DNS, streams,
// and programs that watch the store itself.
func (a *API) heard(w http.ResponseWriter, q *http.Request) error {
	names, err := named(q.URL.Query()["service"])
	if err != nil {
		return err
	}
	if _, err := a.sights(q.Context(), names); err != nil {
		return err
	}
	v := q.URL.Query()
	rev, err := strconv.ParseInt(v.Get("rev"), 10, 64)
	if err != nil || rev < 1 {
		return httpx.Errorf(http.StatusBadRequest, "rev %q is not a revision: write that of the change to be heard of", v.Get("rev"))
	}
	wait := int64(defaultWait)
	if s := v.Get("wait"); s != "" {
		if wait, err = seconds("wait", s); err != nil {
			return err
		}
	}
	if wait < 0 || wait > maxWait {
		return httpx.Errorf(http.StatusBadRequest, "wait %q is out of range: use 0 to %d seconds", v.Get("wait"), maxWait)
	}
	over := time.After(time.Duration(wait) * time.Second)
	look := time.NewTicker(lookEvery)
	defer look.Stop()
	answer := func(out Heard) error { //nolint:contextcheck // it uses the request's context
		if _, err := a.sights(q.Context(), names); err != nil {
			return err // he may have lost the right to it meanwhile
		}
		httpx.WriteJSON(w, http.StatusOK, out)
		return nil
	}
	var debts []Debt
	for told := false; ; {
		out := Heard{Late: []string{}}
		snap := a.cfg.Source.Snapshot()
		if snap == nil || snap.Rev() < rev {
			out.Late = append(out.Late, "this member")
		} else {
			if !told { // what it knows others may have yet to be sent
				told = true
				a.hub.wake(names, false)
				debts = a.cfg.Owed(discovery.Prefix)
			}
			debts = slices.DeleteFunc(debts, Debt.Paid)
			for _, d := range debts {
				out.Late = append(out.Late, d.String())
			}
			out.Late = append(out.Late, a.hub.untold(names, rev)...)
			if overridden(snap, names) {
				out.Late = append(out.Late, a.cfg.Deaf()...)
			}
			for _, n := range names {
				out.TTL = max(out.TTL, discovery.DefaultDNSTTL)
				if s := snap.Service(n.NS, n.Name); s != nil {
					out.TTL = max(out.TTL, s.Policy.DNSTTL)
				}
			}
		}
		slices.Sort(out.Late)
		out.Late = slices.Compact(out.Late)
		if len(out.Late) == 0 {
			return answer(out)
		}
		select {
		case <-look.C:
		case <-over:
			return answer(out)
		case <-q.Context().Done():
			return q.Context().Err()
		}
	}
}
