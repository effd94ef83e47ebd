package sdk

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"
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

	mu          sync.Mutex
	since, last time.Time
	warned      bool
}

// noteWaiting is called whenever a call waits for a connection, or has failed at a member. It logs
// once for each outage.
func (f *failover) noteWaiting() {
	w, now := &f.waiting, time.Now()
	w.mu.Lock()
	if !w.active.Swap(true) || now.Sub(w.last) > maxWaitGap {
		w.since = now
	}
	w.last = now
	warn := !w.warned && now.Sub(w.since) >= waitWarningDelay
	w.warned = w.warned || warn
	w.mu.Unlock()

	if warn {
		cmp.Or(f.cfg.Logger, slog.Default()).Warn("sdk: waiting for the cluster",
			"endpoints", strings.Join(f.Endpoints(), ","), "cause", f.whyWaiting())
	}
}

// noteServed is called when a member has answered.
func (f *failover) noteServed() {
	w := &f.waiting
	if !w.active.Load() {
		return
	}
	w.mu.Lock()
	warned := w.warned
	w.active.Store(false)
	w.warned = false
	w.mu.Unlock()

	if warned {
		cmp.Or(f.cfg.Logger, slog.Default()).Info("sdk: the cluster answers")
	}
}

func (f *failover) whyWaiting() string {
	last := f.failure.Load()
	if last == nil {
		return "no endpoint has completed a connection"
	}
	addr, err := netip.ParseAddrPort(strings.TrimPrefix(last.Endpoint, "http://"))
	if err == nil && addr.Addr().IsLoopback() && strings.Contains(last.Status.Message(), "refused") {
		return fmt.Sprintf("%v; an agent serves this address only with the setting 'etcd-listen: %v'", last, addr)
	}
	return f.withTLSRemedy(last)
}

// withTLSRemedy returns the text of an attempt's error, with a remedy if the client may lack TLS.
func (f *failover) withTLSRemedy(e *Error) string {
	if f.mayLackTLS(e) {
		return e.Error() + "; the member may require TLS credentials, and this client has none: " +
			"enroll with a token from 'muster ctl token create', or configure certificates"
	}
	return e.Error()
}
