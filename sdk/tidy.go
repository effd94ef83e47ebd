package sdk

import (
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
)

// tidyAfter is how long a client must have stayed with one member before it leaves the others.
const tidyAfter = 15 * time.Second

var errMoved = status.Error(codes.Unavailable, "sdk: the client has moved to another member")

// tidyLaterLocked schedules tidy, or postpones it.
func (f *failover) tidyLaterLocked() {
	f.mayBeDialing.Store(true)
	switch {
	case len(f.mu.ring) < 2:
	case f.mu.tidy == nil:
		f.mu.tidy = time.AfterFunc(tidyAfter, f.tidy)
	default:
		f.mu.tidy.Reset(tidyAfter)
	}
}

// tidy returns the client to one connection. It moves the background streams to the preferred member,
// and closes the other connections once they are unused.
func (f *failover) tidy() {
	f.mu.Lock()
	ring := f.mu.ring
	f.mu.Unlock()
	if len(ring) < 2 || !ring[0].ready() || f.failure.Load() != nil {
		return // the next connection or answer schedules it again
	}

	done := true
	for _, m := range ring[1:] {
		m.dependents.end(errMoved, func(d *dependent) bool { return d.movable })
		m.cc.releaseIfUnused()
		done = done && m.cc.state() == connectivity.Idle
	}
	if !done {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.tidyLaterLocked()
	}
}

// cancelOtherDials stops connecting to the other members if m is usable. When thousands of clients
// connect, or a member returns, each client would otherwise cost every member a handshake.
func (f *failover) cancelOtherDials(m *member) {
	if !f.mayBeDialing.Load() {
		return
	}

	f.mu.Lock()
	usable := m.ready() && !time.Now().Before(m.avoid)
	f.mu.Unlock()
	if !usable {
		return
	}

	f.mayBeDialing.Store(false)
	for _, other := range f.membersExcept(m) {
		if other.handshaking() && m.liveness.silence() > healthTimeout {
			f.mayBeDialing.Store(true) // m may be frozen, and the handshake would have to be repeated
		} else {
			other.cc.cancelDial()
		}
	}
}
