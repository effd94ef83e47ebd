package sdk

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/client/localnode"
)

const (
	// waitWarningDelay is how long calls wait for the cluster before the client logs why. An election
	// or a failover takes less.
	waitWarningDelay = 3 * time.Second
	// maxWaitGap exceeds the longest pause between attempts. After a longer gap, no call was waiting.
	maxWaitGap = 2 * maxPause
)

// waiting tracks for how long calls have found no member that serves them. Sessions, watches and
// announcements wait without a limit, so a program with a wrong endpoint would otherwise hang
// silently.
type waiting struct {
	active atomic.Bool
	// reached is set once a request that needs a leader has been answered.
	reached atomic.Bool

	mu          sync.Mutex
	since, last time.Time
	warned      bool
	// forLeader is set if the endpoint responds, but the cluster does not. An agent or member then
	// still answers some requests by itself.
	forLeader bool
}

// watchFirstCall logs if a call that needs a leader takes long, and none has been answered yet. An agent
// that hears no member holds such a call until its deadline. Call stop when the call has ended.
func (f *failover) watchFirstCall() (stop func() bool) {
	return time.AfterFunc(waitWarningDelay, func() {
		if !f.waiting.reached.Load() {
			f.noteWaiting(waitWarningDelay, true)
		}
	}).Stop
}

// noteWaiting is called whenever a call waits for a connection, or has failed at a member. The call is
// known to have waited for the given time. It logs once for each outage.
func (f *failover) noteWaiting(waited time.Duration, forLeader bool) {
	w, now := &f.waiting, time.Now()
	w.mu.Lock()
	if !w.active.Swap(true) || now.Sub(w.last) > maxWaitGap {
		w.since = now
	}
	w.last, w.forLeader = now, w.forLeader || forLeader
	warn := !w.warned && max(waited, now.Sub(w.since)) >= waitWarningDelay
	w.warned = w.warned || warn
	w.mu.Unlock()

	if warn {
		cmp.Or(f.cfg.Logger, slog.Default()).Warn("sdk: waiting for the cluster",
			"endpoints", strings.Join(f.Endpoints(), ","), "cause", f.whyWaiting())
	}
}

// noteServed is called when a member has answered.
func (f *failover) noteServed(viaLeader bool) {
	w := &f.waiting
	if viaLeader && !w.reached.Load() {
		w.reached.Store(true)
	}
	if !w.active.Load() {
		return
	}
	w.mu.Lock()
	if w.forLeader && !viaLeader {
		w.mu.Unlock()
		return
	}
	warned := w.warned
	w.active.Store(false)
	w.warned, w.forLeader = false, false
	w.mu.Unlock()

	if warned {
		cmp.Or(f.cfg.Logger, slog.Default()).Info("sdk: the cluster answers")
	}
}

func (f *failover) whyWaiting() string {
	last := f.failure.Load()
	if last == nil && slices.ContainsFunc(f.membersExcept(nil), (*member).ready) {
		return "the endpoint is connected, but has not answered; an agent or member does that while it " +
			"reaches no quorum, so run 'muster agent status' or 'muster ctl doctor'"
	} else if last == nil {
		return "no endpoint has completed a connection"
	}

	hostPort := strings.Replace(strings.TrimPrefix(last.Endpoint, "http://"), "localhost:", "127.0.0.1:", 1)
	addr, err := netip.ParseAddrPort(hostPort)
	neverServed := strings.Contains(last.Status.Message(), "refused") && !f.waiting.reached.Load()
	if f.finder != nil && neverServed && last.Endpoint == localnode.Port {
		return fmt.Sprintf("%v; no enrolled agent answers at %s either", last, localnode.SystemSocket)
	}
	if err == nil && addr.Addr().IsLoopback() && neverServed {
		return fmt.Sprintf("%v; an agent serves this address only with the setting 'etcd-listen: %v'", last, addr)
	}
	return f.withTLSRemedy(last)
}

// withTLSRemedy returns the text of an attempt's error, with a remedy if only one side may use TLS.
func (f *failover) withTLSRemedy(e *Error) string {
	if strings.Contains(e.Status.Message(), "does not look like a TLS handshake") {
		return e.Error() + "; the endpoint does not use TLS: write it with http://"
	}
	if f.mayLackTLS(e) {
		return e.Error() + "; the member may require TLS credentials, and this client has none: " +
			"enroll with a token from 'muster ctl token create', or configure certificates"
	}
	return e.Error()
}
