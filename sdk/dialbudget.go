package sdk

import (
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Handshakes are what overloads a recovering cluster. A client cannot tell a paused cluster from
// one failed member, so it does try other endpoints and spare connections, but all those attempts
// share one budget, whatever the number of endpoints. The last attempts stay open, so the client
// needs no further handshake when the pause ends.
const (
	maxHandshakes = 3
	// handshakeWindow covers a pause of 15 s, the election that may follow, and the time for which
	// the client then avoids the members that had no leader.
	handshakeWindow = 15*time.Second + 2*electionWait + demotionPeriod
)

// A dialBudget counts the sockets that a client has opened in the last handshakeWindow.
//
// A socket counts until its member answers. Once a member has answered late, the cluster is slow
// rather than partly dead, and the answered sockets count too. A dial that fails and a socket that
// the other end closes are free, so they never keep a client from a working member.
type dialBudget struct {
	inUse    atomic.Bool // refill may have work
	answered atomic.Bool // a member has answered at some time

	mu struct {
		sync.Mutex
		sockets []*socket
		// admitted holds the times of the dials that have not ended. Each counts only for
		// dialStagger, because its packets may be dropped.
		admitted []time.Time
	}
}

// A socket is the state of one connection's handshake.
type socket struct {
	opened   time.Time
	dialErr  func() error // returns an error once the handshake has ended or was abandoned
	answered atomic.Bool  // written under dialBudget.mu
	closed   atomic.Bool
	lost     atomic.Bool // the client was not the one to close it

	// These fields are guarded by dialBudget.mu.
	late    bool // the answer took longer than healthTimeout
	expires time.Time
}

// admit reports whether the budget allows another dial. If so, the caller must start one.
func (b *dialBudget) admit() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.expireLocked()
	isSlow := slices.ContainsFunc(b.mu.sockets, func(s *socket) bool { return s.late })
	spent := len(b.mu.admitted)
	for _, s := range b.mu.sockets {
		if isSlow || !s.answered.Load() {
			spent++
		}
	}
	if spent >= maxHandshakes {
		return false
	}

	b.mu.admitted = append(b.mu.admitted, time.Now())
	return true
}

func (b *dialBudget) expireLocked() {
	b.mu.admitted = slices.DeleteFunc(b.mu.admitted, func(t time.Time) bool { return time.Since(t) >= dialStagger })
	b.mu.sockets = slices.DeleteFunc(b.mu.sockets, func(s *socket) bool {
		return s.lost.Load() || !time.Now().Before(s.expires)
	})
}

// endDial records the result of a dial, which is nil if the dial has failed.
func (b *dialBudget) endDial(s *socket) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.expireLocked()
	if len(b.mu.admitted) > 0 {
		b.mu.admitted = b.mu.admitted[1:]
	}
	if s != nil {
		s.expires = s.opened.Add(handshakeWindow)
		b.mu.sockets = append(b.mu.sockets, s)
		b.inUse.Store(true)
	}
}

// noteData records that a member has sent data on s.
func (b *dialBudget) noteData(s *socket) {
	if s.answered.Load() {
		return
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	s.late = time.Since(s.opened) > healthTimeout
	s.answered.Store(true)
	b.answered.Store(true)
}

// refill restores the budget for the next failure, because the cluster works again. That takes
// effect after demotionPeriod; until then, the last failure may still cause dials.
func (b *dialBudget) refill() {
	if !b.inUse.Load() {
		return
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	soon := time.Now().Add(demotionPeriod)
	for _, s := range b.mu.sockets {
		if s.expires.After(soon) {
			s.expires = soon
		}
	}
	b.inUse.Store(false)
}

// fail records an I/O error, which may also be the result of abandoning the handshake.
func (s *socket) fail(err error) {
	if !s.closed.Swap(true) {
		closedHere := errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrClosedPipe)
		s.lost.Store(s.dialErr() == nil || (s.answered.Load() && !closedHere))
	}
}

// hasSocket reports whether m's connection is ready, or waits for its handshake.
func (m *member) hasSocket() bool {
	s := m.liveness.socket.Load()
	return (s != nil && !s.closed.Load()) || m.ready()
}

func (m *member) handshaking() bool { return m.hasSocket() && !m.ready() }

// mayDialLocked reports whether a call may dial an idle member. The budget does not hold back a
// client that has no socket to wait for. Nor does it hold back a new client, which may be a command
// that is looking for the last working member.
func (f *failover) mayDialLocked() bool {
	return f.dials.admit() || !f.dials.answered.Load() || !slices.ContainsFunc(f.mu.ring, (*member).hasSocket)
}
