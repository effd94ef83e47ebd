//go:build linux

package platform

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	// settleTime is how long readers may take to reflect an event. It is shorter than the
	// one-minute interval at which the registrar resynchronises, because a resynchronisation would
	// hide a lost notification.
	settleTime = 45 * time.Second
	// linkStaleTime is how long a link may be silent before its replica counts as stale.
	linkStaleTime = 45 * time.Second
	pollInterval  = 250 * time.Millisecond
)

// An excuse reports whether a fault allows a probe to return a stale result or an error.
type excuse func(*probe) bool

func nobody(*probe) bool    { return false }
func everybody(*probe) bool { return true }

// remoteData selects the probes whose answers may depend on the link between the data centres.
// While the link has a fault, these probes may return stale results or errors.
func remoteData(p *probe) bool { return p.query.dc != "" || p.query.failover }

func readersOn(h *host) excuse { return func(p *probe) bool { return p.at == h.process } }

// The method during calls the function steps while a fault is in effect. For that time, the probes
// selected by e may return stale results or errors, and the agents and the link may report
// problems.
func (w *world) during(e excuse, steps func()) {
	w.excuses = append(w.excuses, e)
	steps()
	w.excuses = w.excuses[:len(w.excuses)-1]
}

// check waits for a moment at which all readers return the correct answer, and fails if there is
// none within settleTime. A reader may return a stale result or an error only if a current fault
// excuses it. If no fault is in effect, neither an agent nor the link may report a problem. The
// members must list exactly the expected problems and hosts, with or without a fault.
func (w *world) check() {
	began := time.Now()
	var wrong []*probe
	var last error
	w.expect("all readers are correct", func() (err error) {
		defer func() { last = cmp.Or(err, last) }()
		// To save CPU while the platform converges, repeat only the probes whose answers were
		// wrong.
		if wrong, err = w.ask(wrong); err != nil {
			return err
		}
		if err := w.askDiagnosis(); err != nil {
			return err
		}
		if wrong, err = w.ask(w.probes); err != nil || len(w.excuses) > 0 {
			return err
		}
		return w.noProblems()
	})
	w.pause(0)
	for _, i := range w.instances {
		i.starting = i.starting && (!w.healthy(i) || i.drained || i.host.lost())
	}
	if len(w.excuses) == 0 {
		clear(w.recent)
		w.recentProblems = nil
	}
	w.logf("readers are correct after %v", time.Since(began).Round(100*time.Millisecond))
	if time.Since(began) > 5*time.Second && testing.Verbose() {
		fmt.Printf("seed %d waited %v for: %.300s\n", w.seed, time.Since(began).Round(time.Second), strings.Join(strings.Fields(fmt.Sprint(last)), " "))
	}
}

// ask runs the probes and returns those whose answers are not acceptable.
func (w *world) ask(probes []*probe) (wrong []*probe, err error) {
	probes = slices.DeleteFunc(slices.Clone(probes), func(p *probe) bool { return !p.up() })
	got := make([]answer, len(probes))
	var reading sync.WaitGroup
	for i, p := range probes {
		reading.Go(func() { got[i] = p.read() })
	}
	reading.Wait()
	var errs []error
	for i, p := range probes {
		q := p.query
		want := w.answers(q)
		excused := slices.ContainsFunc(w.excuses, func(e excuse) bool { return e(p) })
		if p.cannotMark && excused {
			want = append(want, w.recent[q]...)
		}
		if q == copiedKeyQuery && w.link.holding {
			want = append(want, w.link.held)
		}
		if !acceptable(got[i], want, excused) {
			wrong, errs = append(wrong, p), append(errs, fmt.Errorf("  %v: got %v, want %q", p, got[i], want))
		}
	}
	if len(wrong) > 0 {
		return wrong, fmt.Errorf("%d of %d answers are wrong:\n%w", len(wrong), len(probes), errors.Join(errs...))
	}
	return nil, nil
}

func acceptable(got answer, want []string, excused bool) bool {
	if got.err != nil || got.stale {
		return excused
	}
	return slices.Contains(want, got.value)
}

func (w *world) noProblems() error {
	for _, h := range w.hosts {
		s, err := h.status()
		if err != nil {
			return fmt.Errorf("status of %s: %w", h.name, err)
		}
		if problems := s.problems(); len(problems) > 0 {
			return fmt.Errorf("no fault is in effect, but %s reports %q", h.name, problems)
		}
	}
	copies, out, err := w.link.status()
	if err == nil && slices.ContainsFunc(copies, func(s linkStatus) bool { return !s.healthy() }) {
		return fmt.Errorf("no fault is in effect, but dc list shows %s", out)
	}
	return err
}

// watchAnchor keeps querying every reader for the anchor service, which must never be reported as
// absent. It also runs between the test's checks.
func (w *world) watchAnchor() {
	var watchers sync.WaitGroup
	defer watchers.Wait()
	for _, p := range w.probes {
		if p.query != anchorQuery {
			continue
		}
		watchers.Go(func() {
			for {
				select {
				case <-w.ctx.Done():
					return
				case <-time.After(time.Second):
					w.checkAnchor(p)
				}
			}
		})
	}
}

// checkAnchor fails the scenario if a reader reports the anchor service as absent. That service has
// always been registered, so even a delayed or stale answer must include it.
func (w *world) checkAnchor(p *probe) {
	if p.query != anchorQuery || !p.up() || !w.anchored.Load() {
		return
	}
	if got := p.read(); got.err == nil && got.value != w.anchor.addr && w.anchored.Load() {
		w.cancel(&failure{violation: true, message: fmt.Sprintf("%v: got %v, want %q or an error at all times", p, got, w.anchor.addr)})
	}
}

// checkFencing acquires a lock and checks that its fencing token is higher than all earlier tokens.
func (w *world) checkFencing() {
	const limit = 1e14 // upper bound for tokens: Lua prints larger numbers inexactly
	var lock struct{ Revision int64 }
	w.retry("acquire a lock", func() error {
		r, err := call(w.ctx, w.reader, http.MethodPost, w.local.anyMember().url+w.newLock()+"?wait=0&ttl=5", "")
		if err != nil {
			return err
		}
		return json.Unmarshal(r.body, &lock)
	})
	w.logf("fencing token %d", lock.Revision)
	if lock.Revision <= w.token || lock.Revision >= limit {
		w.violated("got the fencing token %d, want one above %d and below %g", lock.Revision, w.token, limit)
	}
	w.token = lock.Revision
}

// newLock returns the path of a lock that was never used.
func (w *world) newLock() string {
	w.locks++
	return fmt.Sprintf("/v1/locks/job-%d", w.locks)
}
