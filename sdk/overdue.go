package sdk

import (
	"context"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// A call with a waiting caller cannot afford the seconds that monitor takes. If such a call and
// then a health check each go unanswered for overdueAfter, and another member responds, the client
// prefers that member and repeats its reads there. So short a silence may be a mere pause, so
// whatever is costly to end stays: writes, whose outcome would be unknown, streams and background
// calls.
//
// A search that finds no replacement suggests a slow cluster, which handshakes would slow further.
// The next search therefore waits for handshakeWindow.
const (
	// overdueAfter exceeds a round trip between continents. Twice as long leaves time for a
	// handshake within one second.
	overdueAfter = 350 * time.Millisecond
	// maxSearch is less than overdueAfter + healthTimeout, so a search ends at the first other
	// member that is silent too. The rest of the dialBudget is left to monitor.
	maxSearch = 1500 * time.Millisecond
)

// monitorAttempt is like monitorCall, but also monitors a call whose caller is waiting. Such a
// call ends early only if it is movable.
func (f *failover) monitorAttempt(
	ctx context.Context, m *member, method string, movable bool,
) (_ context.Context, finish func(error) error) {
	// Other services' calls, such as Lock, may be meant to wait. An agent's own calls must not move
	// early, because a short pause would move a whole fleet.
	mayWait := !movable && !strings.HasPrefix(method, "/etcdserverpb.")
	if mayWait || f.pulse.ReliesOnBeats() || !f.hasChoice.Load() || f.inBackground(ctx) {
		return f.monitorCall(ctx, m)
	}

	monitored, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(overdueAfter, func() {
		d := &dependent{cancel: cancel}
		//nolint:contextcheck // the monitor outlives the call
		m.overdue.add(f.root, d, func(ctx context.Context) { f.monitorOverdue(ctx, m) })
		context.AfterFunc(monitored, func() { m.overdue.remove(d) })
	})
	if movable {
		ctx = monitored
	}

	return ctx, func(err error) error {
		timer.Stop()
		cancel(nil)
		return departureOr(ctx, err)
	}
}

// monitorOverdue leaves m if it is silent while another member responds. It returns when ctx ends.
func (f *failover) monitorOverdue(ctx context.Context, m *member) {
	for delay := time.Duration(0); retry.Sleep(ctx, delay); {
		delay = overdueAfter - m.liveness.silence()
		if next := f.nextSearch.Load(); next != nil {
			delay = max(delay, time.Until(*next))
		}
		if delay > 0 {
			continue
		}

		began := time.Now()
		search, cancel := context.WithTimeout(ctx, maxSearch)
		other := f.findReplacement(search, m, overdueAfter, false)
		inTime := search.Err() == nil // otherwise other may have sent nothing but its handshake
		cancel()

		switch {
		case other != nil && inTime:
			f.leave(m, other, &m.overdue)
		case time.Since(began) >= overdueAfter:
			f.nextSearch.Store(new(time.Now().Add(handshakeWindow)))
		default:
			delay = overdueAfter // the check may have failed at once
		}
	}
}
