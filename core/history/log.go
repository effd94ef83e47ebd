package history

import (
	"crypto/rand"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/files/vfs"
)

const (
	// DefaultRetention is how long events are kept by default.
	DefaultRetention = 30 * 24 * time.Hour

	flushDelay = time.Second
	maxQueued  = 10_000 // events of each kind that wait for the disk
	maxOutbox  = 2000   // events that wait for an unreachable peer
	maxTallies = 500    // different repeated events of each kind in one tallyTime
	tallyTime  = time.Minute
)

// A Log is one member's history. It is safe for concurrent use. On a nil Log, Record, Tally and
// Attribute do nothing.
type Log struct {
	retention time.Duration
	log       *slog.Logger

	// writing guards the files and the next two fields. It is taken before mu.
	writing sync.Mutex
	fs      vfs.FS // nil unless the Log is open
	dir     string

	unattributed atomic.Bool // mu.own is not empty

	mu struct {
		sync.Mutex
		state   state
		source  series // lets readers find the files while the disk is busy
		queue   map[Kind][]Event
		taken   map[Kind]int // how many events at the start of the queue are being written
		own     map[uint64]*ownCommand
		tallies map[Kind]map[tallyKey]*Event
		outbox  []Event
		sent    int // how many events have left the outbox
		timer   *time.Timer
		closed  bool
		err     error
	}
}

type tallyKey struct{ action, detail, user, host string }

// New returns a Log that queues its events until [Log.Open] is called.
func New(retention time.Duration, log *slog.Logger) *Log {
	l := &Log{retention: retention, log: log}
	l.mu.queue, l.mu.taken = map[Kind][]Event{}, map[Kind]int{}
	l.mu.own, l.mu.tallies = map[uint64]*ownCommand{}, map[Kind]map[tallyKey]*Event{}
	return l
}

// Add records events as they are: those that each member observes for itself, and those from a peer.
func (l *Log) Add(events ...Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range events {
		if slices.Contains(Kinds, e.Kind) {
			l.enqueueLocked(e)
		}
	}
}

// AddCommand records the events of a command, unless it is being replayed. If this member proposed
// the command, own is its ID.
func (l *Log) AddCommand(at Position, own uint64, events []Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.mu.state.advance(at) {
		return
	}
	for _, e := range events {
		l.enqueueLocked(e)
	}
	if own != 0 && len(events) > 0 {
		l.mu.own[own] = &ownCommand{events: slices.Clone(events)}
		l.unattributed.Store(true)
	}
}

// Record records an event that only this member has seen. It sets the time and the ID.
func (l *Log) Record(e Event) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.shareLocked(stamp(e))
}

func stamp(e Event) Event {
	e.Time, e.ID = time.Now(), strings.ToLower(rand.Text()[:12])
	return e.bounded()
}

// Tally is like Record, but only counts the repetitions within a minute. It reports whether the event
// is the first.
func (l *Log) Tally(e Event) (first bool) {
	if l == nil {
		return false
	}
	if host, _, err := net.SplitHostPort(e.From); err == nil {
		e.From = host
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.tallies[e.Kind] == nil {
		l.mu.tallies[e.Kind] = map[tallyKey]*Event{}
	}

	tallies, key := l.mu.tallies[e.Kind], tallyKey{e.Action, e.Detail, e.User, e.From}
	if tallies[key] == nil && len(tallies) >= maxTallies {
		key, e = tallyKey{}, Event{Kind: e.Kind, Action: string(e.Kind), Detail: "of too many other clients to list"}
	}
	if tallies[key] != nil {
		tallies[key].Count++
		return false
	}
	e.Count = 1
	tallies[key] = new(stamp(e))
	l.shareLocked(*tallies[key])
	return true
}

// closeTalliesLocked records the totals of the tallies that are over, and reports whether any remain.
func (l *Log) closeTalliesLocked() (open bool) {
	for _, tallies := range l.mu.tallies {
		for key, e := range tallies {
			if time.Since(e.Time).Abs() < tallyTime && !l.mu.closed {
				open = true
				continue
			}
			delete(tallies, key)
			if e.Count > 1 {
				l.shareLocked(*e)
			}
		}
	}
	return open
}

func (l *Log) shareLocked(e Event) {
	l.enqueueLocked(e)
	l.mu.outbox = append(l.mu.outbox, e)
	if len(l.mu.outbox) > maxOutbox {
		l.mu.outbox, l.mu.sent = l.mu.outbox[1:], l.mu.sent+1
	}
}

// Outbox returns up to limit events for a peer, starting at a cursor that is 0 at first.
func (l *Log) Outbox(cursor, limit int) (events []Event, next int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	cursor = max(cursor, l.mu.sent)
	events = l.mu.outbox[cursor-l.mu.sent:]
	events = events[:min(len(events), limit)]
	return events, cursor + len(events)
}

func (l *Log) enqueueLocked(e Event) {
	l.scheduleLocked()
	if len(l.mu.queue[e.Kind]) >= maxQueued {
		l.mu.state.addGap(Gap{Cause: Dropped, Kind: e.Kind, From: e.Time, To: e.Time})
		return
	}
	l.mu.queue[e.Kind] = append(l.mu.queue[e.Kind], e.bounded())
}

func (l *Log) scheduleLocked() {
	if l.mu.timer == nil && !l.mu.closed {
		l.mu.timer = time.AfterFunc(flushDelay, l.flush)
	}
}

// Err returns the reason why the history cannot be written at present, or nil.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.err
}
