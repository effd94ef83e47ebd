package pulse

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/identity/binding"
)

// A Tracker holds the latest stamp that a client has received. It is safe for concurrent use, and
// its zero value is ready.
type Tracker struct {
	patient   atomic.Bool
	outage    atomic.Pointer[Outage]
	receivers atomic.Int64 // streams that ask for beats, including those that are being opened

	mu       sync.Mutex // guards the fields below
	state    State
	beatAt   time.Time // zero if a stream has ended since the last beat
	streams  int       // open streams that have received a stamp
	broken   error     // the outage that has ended those streams, or nil
	brokenAt time.Time
	changed  chan struct{}
}

// State holds the latest stamp that a Tracker has received.
type State struct {
	Stamp
	// Epoch identifies the cluster that sent the stamp.
	Epoch *binding.Epoch
	// Through is a revision of the store. The stamp reflects all changes of users and roles that
	// preceded that revision.
	Through int64
	// Breaks counts the streams that have ended.
	Breaks int
}

// Of returns the tracker of the client that conn belongs to. conn must come from the SDK's
// Client.Conn.
func Of(conn any) *Tracker { return conn.(interface{ Pulse() *Tracker }).Pulse() }

// Current returns the state, and reports whether a member is keeping it current.
func (t *Tracker) Current() (State, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state, !t.beatAt.IsZero() && time.Since(t.beatAt) < Overdue && t.state.Epoch.Replaced() == nil
}

var errLate = errors.New("the member has not confirmed that it is current: it is slow, frozen or unreachable")

// Silence explains a missing beat. If it returns an error, the next beat will end the outage, and the
// caller must not poll. It returns nil if the cluster sends no beats, or refuses the client.
func (t *Tracker) Silence() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.state.Epoch == nil || t.state.Epoch.Replaced() != nil:
		return nil
	case t.streams > 0:
		return errLate
	}
	if t.receivers.Load() == 0 && time.Since(t.brokenAt) > Interval {
		return nil // nobody is trying to open another stream
	}
	return t.broken
}

// HasHeard reports whether the client has ever received a stamp.
func (t *Tracker) HasHeard() bool {
	s, _ := t.Current()
	return s.Epoch != nil
}

// Changed returns a channel that is closed when the stamp next changes, or a stream ends.
func (t *Tracker) Changed() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.changed == nil {
		t.changed = make(chan struct{})
	}
	return t.changed
}

func (t *Tracker) signalLocked() {
	if t.changed != nil {
		close(t.changed)
		t.changed = nil
	}
}

// Cover records that the users and roles were in the given state at revision rev or later. It is
// for other streams that carry this information. Call it before publishing the data of rev. epoch
// is the client's epoch from when the stream was opened.
func (t *Tracker) Cover(epoch *binding.Epoch, rev int64, authEnabled bool, authRevision uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := &t.state; s.Epoch != nil && s.Epoch.Replaced() == nil && epoch.Replaced() == nil && s.AuthEnabled == authEnabled && s.AuthRevision == authRevision {
		s.Through = max(s.Through, rev)
	}
}

// SetPatient makes the client rely on beats to detect a frozen member, which takes about 7 s
// instead of 3 s but needs no health checks. It applies while all of a connection's long streams
// receive beats.
func (t *Tracker) SetPatient() { t.patient.Store(true) }

// ReliesOnBeats reports whether SetPatient was called.
func (t *Tracker) ReliesOnBeats() bool { return t.patient.Load() }

// Patient reports whether SetPatient was called and the client is listening for beats.
func (t *Tracker) Patient() bool { return t.patient.Load() && t.Listening() }

// Listening reports whether the client has an open stream to a member that sends beats.
func (t *Tracker) Listening() bool { return t.openStreams() > 0 }

// record notes a stamp from a stream. A member that lags does not set the stamp back.
func (t *Tracker) record(epoch *binding.Epoch, stamp Stamp, first, beat bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if first {
		t.streams++
	}
	if epoch.Replaced() != nil {
		return
	}
	s := &t.state
	if s.Epoch == nil || s.Epoch.Replaced() != nil {
		*s, t.beatAt = State{Breaks: s.Breaks}, time.Time{}
	}
	s.Epoch = epoch
	if stamp.Index >= s.Index {
		if !stamp.Same(s.Stamp) {
			t.signalLocked()
		}
		s.Stamp = stamp
	}
	if beat {
		t.beatAt = time.Now()
	}
}

// streamEnded notes that a stream will bring no more beats. outage is nil unless that is temporary.
func (t *Tracker) streamEnded(hadStamp bool, outage error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if hadStamp || t.broken != nil {
		t.broken, t.brokenAt = outage, time.Now()
	}
	if !hadStamp {
		return
	}
	t.streams--
	t.state.Breaks++
	t.beatAt = time.Time{}
	t.signalLocked()
}

func (t *Tracker) openStreams() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.streams
}
