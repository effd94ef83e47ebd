package simtest

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"math/bits"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"testing"
	"testing/cryptotest"
	"time"

	"github.com/cespare/xxhash/v2"
)

// Options configures a run. Every field except Seed has a default, which is usually derived from
// the seed. Equal options produce identical runs.
type Options struct {
	Seed     uint64
	Members  int           // 1, 3 or 5
	Duration time.Duration // in virtual time; the default is 60 s
	Clients  int           // default 5
	Watchers int           // default 3
	NoFaults bool
	Without  []string // kinds of fault to leave out
	Faults   []int    // sequence numbers of the faults to inject; nil means all

	// LoseSyncs introduces a bug that the run must detect: the log acknowledges unsynced writes.
	LoseSyncs bool
	Verbose   bool // write all members' logs to stderr

	// script, if set, runs instead of the random faults.
	script func(*World)
	think  time.Duration // if not 0, overrides shape.think
	shape  *shape
	// leasesOnly makes clients mostly grant and renew leases.
	leasesOnly bool
	// older simulates a previous cluster at the same peer URLs. Until an initial member has
	// started, a member of that previous cluster responds at its peer URL.
	older bool
	// upgrading forces a rolling upgrade from the last release, regardless of the seed.
	upgrading bool
	// oldData forces a start on data below machine.Floor, regardless of the seed.
	oldData bool
	// users enables authentication and keeps changing permissions and enrolled identities.
	users bool
	// quotas makes clients set prefix quotas and write keys under those prefixes.
	quotas bool
	// sequences makes clients append to a sequence.
	sequences bool
	// kinds, if not nil, restricts the kinds of fault.
	kinds []string
	mild  bool // limits how many faults occur at once; see mild.go
	trace bool // enables the computation of Stats.Trace
}

// shape is the part of the configuration that varies by seed, so that runs differ in load, clock
// drift, and how often they start new log segments and send checkpoints.
type shape struct {
	think        time.Duration // longest pause between a client's operations
	segmentBytes int64
	keepBytes    int
	checkpoints  float64 // probability of a checkpoint after an apply
	drift        float64 // clock rates are within 1 ± drift
	streamBudget int
	leaseTTL     int64 // maximum, in seconds
	learners     int64 // maximum number of learners
	churn        bool  // membership changes are frequent
	lax          bool  // disable etcd's strict reconfiguration checks
	// keep is how long expired leases are kept as suspect (see suspects.go). It may be shorter
	// than, close to, or much longer than their TTL.
	keep time.Duration
}

func (w *World) drawShape() shape {
	return shape{
		// "Client load" in DESIGN.md explains the choice of these pauses between operations.
		think:        []time.Duration{200, 400, 400, 800, 800, 800, 800, 800, 800, 800, 800, 800}[w.rng.IntN(12)] * time.Millisecond,
		segmentBytes: []int64{4 << 10, 16 << 10, 64 << 10}[w.rng.IntN(3)],
		keepBytes:    []int{1, 1 << 10, 8 << 10}[w.rng.IntN(3)],
		checkpoints:  []float64{0.001, 0.003, 0.03}[w.rng.IntN(3)],
		drift:        []float64{0.001, 0.02, 0.15}[w.rng.IntN(3)],
		streamBudget: []int{4 << 10, 16 << 10}[w.rng.IntN(2)],
		leaseTTL:     7,
		learners:     1 + w.rng.Int64N(2),
		lax:          w.chance(0.2),
		churn:        w.chance(0.25),
		keep:         []time.Duration{4, 12, 12, 40}[rand.New(rand.NewPCG(w.opts.Seed, 0x6b656570)).IntN(4)] * time.Second,
	}
}

// Stats counts the activity and checks of a run.
type Stats struct {
	Simulated time.Duration
	Steps     int64
	Messages  int64
	Ops       int64            // client operations
	Unknown   int64            // operations with an unknown outcome
	Events    int64            // events delivered to watchers
	Reads     int64            // reads checked against the committed history
	Replayed  int64            // log entries applied to the specification
	States    int64            // full states compared with the specification
	Histories int64            // key histories checked for linearizability
	Faults    map[string]int64 // injected faults, by kind
	Seen      map[string]int64 // other notable events, by name
	Trace     uint64           // hash of all events, if tracing is enabled
}

func (s *Stats) add(o Stats) {
	s.Simulated += o.Simulated
	s.Steps += o.Steps
	s.Messages += o.Messages
	s.Ops += o.Ops
	s.Unknown += o.Unknown
	s.Events += o.Events
	s.Reads += o.Reads
	s.Replayed += o.Replayed
	s.States += o.States
	s.Histories += o.Histories
	s.Faults, s.Seen = sums(s.Faults, o.Faults), sums(s.Seen, o.Seen)
}

func sums(a, b map[string]int64) map[string]int64 {
	all := map[string]int64{}
	maps.Copy(all, a)
	for k, n := range b {
		all[k] += n
	}
	return all
}

// A World is one simulated cluster with its network, disks and clients.
type World struct {
	opts     Options
	shape    shape
	rng      *rand.Rand
	now      time.Duration
	queue    eventQueue
	members  []*member
	net      network
	urls     int // number of URLs that freshURL has returned
	operator operator
	upgrade  upgrade
	saved    savedStates
	frames   frames
	kinds    []faultKind // faults that drawFault chooses from
	changes  []faultKind // the subset of faults that are membership changes
	clients  []*client
	watches  []*watcher
	faults   int           // number of faults drawn
	quiet    time.Duration // in mild runs, no new fault starts before this time
	busy     time.Duration // in mild runs, responses may be slow until this time
	crowded  time.Duration // in mild runs, lease holders wait to connect until this time
	injected []injectedFault
	oracle   oracle
	history  []*call
	appends  []appendOutcome
	leases   leaseChecker
	writes   writeChecker
	log      *slog.Logger
	stats    Stats
	trace    uint64
	acked    int64 // highest revision acknowledged to a client
	shown    int64 // highest revision that a linearizable read returned
	failure  error
	calm     bool // the faults have ended

	mode      *crashMode    // if set, the mode of every crash
	onMember  func(*member) // called before a member first starts
	transfer  time.Duration // duration of a checkpoint transfer; 0 means random
	noBreaks  bool          // checkpoint transfers are never truncated
	onInstall func(*member) // called when a received checkpoint is on disk, before raft sees it
}

// Run simulates one seed. The error describes the first violated invariant.
func Run(t *testing.T, opts Options) (Stats, error) {
	t.Helper()
	w := newWorld(t, opts)
	w.guard(w.init)
	w.guard(w.play)
	return w.result()
}

func newWorld(t *testing.T, opts Options) *World {
	cryptotest.SetGlobalRandom(t, opts.Seed)
	return &World{opts: opts, rng: rand.New(rand.NewPCG(opts.Seed, 0x6d7573746572))}
}

// result stops the members, checks linearizability and returns the result of the run.
func (w *World) result() (Stats, error) {
	for _, m := range w.members {
		m.close()
	}
	w.stats.Simulated = w.now
	w.stats.Trace = w.trace
	w.checkAppends()
	if w.failure == nil {
		w.failure = w.checkHistories()
	}
	return w.stats, w.failure
}

// guard calls f and turns a panic into a failure of the run.
func (w *World) guard(f func()) {
	defer func() {
		if r := recover(); r != nil {
			w.fail("panic: %v\n%s", r, debug.Stack())
		}
	}()
	f()
}

func (w *World) init() {
	w.stats.Faults, w.stats.Seen = map[string]int64{}, map[string]int64{}
	if w.opts.Members == 0 {
		w.opts.Members = []int{1, 3, 3, 3, 5}[w.rng.IntN(5)]
	}
	w.opts.Duration = cmp.Or(w.opts.Duration, 60*time.Second)
	w.opts.Clients = cmp.Or(w.opts.Clients, 5)
	w.opts.Watchers = cmp.Or(w.opts.Watchers, 3)
	w.shape = w.drawShape()
	if w.opts.shape != nil {
		w.shape = *w.opts.shape
	}
	w.shape.think, w.shape.keep = cmp.Or(w.opts.think, w.shape.think), cmp.Or(w.shape.keep, 12*time.Second)
	if isMild(w.opts) {
		w.initMild()
	}
	w.log = slog.New(slog.DiscardHandler)
	if w.opts.Verbose {
		w.log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelInfo}))
	}
	w.oracle.init()
	w.saved = savedStates{}
	w.leases.init()
	w.writes.init()
	w.net.init(w)
	w.operator.init(w)
	w.bootstrap()
	w.planUpgrade()
	w.planAlarm()
	for _, m := range w.members {
		if w.onMember != nil {
			w.onMember(m)
		}
		m.start()
	}
	for i := range w.opts.Clients {
		w.clients = append(w.clients, newClient(w, i))
	}
	for i := range w.opts.Watchers {
		w.watches = append(w.watches, newWatcher(w, i))
	}
}

// play runs the fault phase, followed by a fault-free phase in which the cluster must recover.
func (w *World) play() {
	switch {
	case w.opts.script != nil:
		w.opts.script(w)
	case !w.opts.NoFaults:
		w.after(w.between(500*time.Millisecond, 3*time.Second), w.nextFault)
	}
	w.until(w.opts.Duration)
	w.calm = true
	w.heal()
	w.startFailingTransfer()
	for _, c := range w.clients {
		c.finish()
	}
	w.operator.cleanUp()
	// The deadline allows for elections, checkpoint transfers and the expiry of the last leases.
	deadline, leaderSince := w.now+calmTime+w.shape.keep, w.now
	for w.failure == nil && w.now < deadline && !w.settled() {
		w.until(w.now + time.Second)
		if w.leader() == nil {
			leaderSince = w.now
		}
		w.leases.check(w, leaderSince)
	}
	w.operator.checkResponses()
	if w.failure == nil && !w.settled() {
		w.fail("the cluster has not recovered %v after the faults ended: %s", calmTime+w.shape.keep, w.unsettled())
	}
}

const (
	// After the faults end, the cluster must recover within calmTime plus shape.keep.
	calmTime = 48 * time.Second
	maxSteps = 250_000 // ten times the number of steps in the busiest run
)

// until handles events up to a point in virtual time.
func (w *World) until(end time.Duration) {
	for w.failure == nil {
		e, ok := w.queue.next(end)
		if !ok {
			break
		}
		w.now = e.at
		if w.stats.Steps++; w.stats.Steps > maxSteps {
			w.fail("more than %d steps: the members appear to be in a livelock", maxSteps)
			return
		}
		e.do()
	}
	w.now = max(w.now, end)
}

// after schedules a function to run after the delay d. Events with equal times run in the order in
// which they were scheduled.
func (w *World) after(d time.Duration, do func()) { w.queue.add(w.now+d, do) }

// note adds an event to the trace hash, which is used to compare runs.
func (w *World) note(kind byte, slot int, bytes []byte) {
	if !w.opts.trace {
		return
	}
	w.trace = mix(mix(mix(w.trace, uint64(kind)<<8|uint64(slot)), uint64(w.now)), xxhash.Sum64(bytes))
}

// mix combines two hashes. It is a bijection in either argument when the other is fixed.
func mix(h, x uint64) uint64 {
	const odd, odder = 0x9E3779B185EBCA87, 0xC2B2AE3D27D4EB4F
	return bits.RotateLeft64(h+x*odder, 31) * odd
}

// between returns a random duration in [lo, hi].
func (w *World) between(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(w.rng.Int64N(int64(hi-lo)+1))
}

// chance returns true with probability p.
func (w *World) chance(p float64) bool { return w.rng.Float64() < p }

func (w *World) fail(format string, args ...any) {
	if w.failure == nil {
		w.failure = fmt.Errorf("at %v: %s", w.now.Round(time.Microsecond), fmt.Sprintf(format, args...))
	}
}
