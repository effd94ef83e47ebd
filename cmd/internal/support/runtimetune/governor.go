package runtimetune

import (
	"cmp"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

const (
	busyShare = 0.9 // CPU usage that counts as busy, as a fraction of one core
	idleShare = 0.05
	// stillShare is a fraction of one core. A member that handles only ticks and heartbeats uses
	// less CPU than this.
	stillShare = 0.01
	// busyQueue is the number of runnable goroutines at which the process counts as busy. This
	// threshold detects load even if competing programs keep the member from using a whole core.
	busyQueue = 16
	// busyGarbage is the allocation rate, in bytes per second, above which the process counts as
	// busy. About ten thousand requests per second allocate this much. The threshold detects bursts
	// of load between ticks.
	busyGarbage = 40 << 20
	calmTime    = 2 * time.Second
	urgentTime  = time.Minute // how long further urgent requests are expected after one
	// Long work counts as running from its announcement, or from a tick that has used longShare of a
	// core, until longTime after the last of these.
	longShare = 0.5
	longTime  = calmTime / 4
)

// A policy decides whether the process should run in light mode or in busy mode.
type policy struct{ calm time.Duration }

// observe takes the resource usage since the last call and reports whether the process should run
// in light mode.
func (p *policy) observe(elapsed, cpu time.Duration, runnable, allocated uint64) bool {
	p.calm += elapsed
	if float64(cpu) > busyShare*float64(elapsed) || runnable >= busyQueue || float64(allocated) > busyGarbage*elapsed.Seconds() {
		p.calm = 0
	}
	return p.calm >= calmTime
}

// A quietPeriod is how long CPU use has stayed below a fraction of one core.
type quietPeriod time.Duration

// reached extends the quiet period by elapsed. It resets the period to zero instead if the CPU
// usage was above the share argument, a fraction of one core. It returns true only in the call in
// which the period reaches calmTime. A long tick counts only in part, because the process may have
// been suspended.
func (l *quietPeriod) reached(share float64, elapsed, cpu time.Duration) bool {
	before := *l
	*l += quietPeriod(min(elapsed, calmTime/4))
	if float64(cpu) > share*float64(elapsed) {
		*l = 0
	}
	return before < quietPeriod(calmTime) && *l >= quietPeriod(calmTime)
}

// An urgency tracks how recently an urgent request arrived.
type urgency struct {
	count uint64
	left  time.Duration
}

// observe takes the running total of urgent requests, and reports whether any arrived during the
// last urgentTime.
func (u *urgency) observe(elapsed time.Duration, count uint64) bool {
	u.left -= elapsed
	if count != u.count {
		u.count, u.left = count, urgentTime
	}
	return u.left > 0
}

// A Governor switches the process between busy mode and light mode. It starts in busy mode.
type Governor struct {
	// Urgent returns a running total of the latency-sensitive requests, which must not wait behind
	// other work. The field may be nil. Set it before Start.
	Urgent func() uint64

	ownsProcs bool
	heap      *heap // nil if GOGC is set
	started   atomic.Bool
	wanted    atomic.Pointer[mode] // nil means busy
	announced atomic.Bool          // ExpectLongWork was called since the last tick
	second    atomic.Bool          // light mode needs a second processor
	applying  sync.Mutex
	applied   *mode // guarded by applying

	// The fields below are used only by Tick.
	policy      policy
	idle, still quietPeriod
	mode        mode
	urgency     urgency
	longUntil   time.Time
	at          time.Time
	cpu         time.Duration
	allocated   uint64 // bytes allocated as of the last tick, or 0 if that tick was idle
}

// New returns a Governor and applies busy mode. The process may use the given bytes of memory.
func New(memory int64) *Governor {
	g := &Governor{ownsProcs: os.Getenv("GOMAXPROCS") == ""}
	if os.Getenv("GOGC") == "" {
		g.heap = newHeap(memory)
	}
	g.apply()
	return g
}

// Start allows the Governor to switch to light mode. Call it after creating everything whose size
// depends on GOMAXPROCS.
func (g *Governor) Start() { g.started.Store(true) }

// Tick samples the load and updates the mode. Call it several times a second, from one goroutine.
// It does not block, so that goroutine may be the raft loop.
func (g *Governor) Tick() {
	cpu, known := processCPU()
	now := time.Now()
	first, elapsed, used := g.at.IsZero(), now.Sub(g.at), cpu-g.cpu
	if elapsed < 50*time.Millisecond { // too short to measure, as after a late tick
		return
	}
	g.at, g.cpu = now, cpu
	if first || !known || !g.started.Load() {
		return
	}
	var runnable, allocated uint64
	queue := readMetric("/sched/goroutines/runnable:goroutines")
	if float64(used) > idleShare*float64(elapsed) {
		runnable, allocated = queue, readMetric("/gc/heap/allocs:bytes")
	} else if queue >= busyQueue { // the process is starved, not idle
		g.idle, g.still = 0, 0
	}
	before := min(cmp.Or(g.allocated, allocated), allocated)
	g.allocated = allocated
	urgent := g.Urgent != nil && g.urgency.observe(elapsed, g.Urgent())
	if g.announced.Swap(false) || float64(used) > longShare*float64(elapsed) {
		g.longUntil = now.Add(longTime)
	}
	m := mode{g.policy.observe(elapsed, used, runnable, allocated-before), urgent}
	if g.heap != nil && !m.light {
		g.heap.noteScanned()
	}
	second := m.light && m.urgent && now.Before(g.longUntil)
	if g.second.Swap(second) != second || m != g.mode {
		g.mode = m
		g.wanted.Store(new(m))
		go g.apply()
	}
	// Return unused memory to the operating system if the process is doing almost nothing. Under
	// light load, do so only if more than the normal headroom can be reclaimed. Requests would
	// need the headroom again, so returning it would only delay them.
	idle, still := g.idle.reached(idleShare, elapsed, used), g.still.reached(stillShare, elapsed, used)
	if g.heap != nil && (still || idle && g.heap.hasMuchGarbage()) {
		g.heap.returnGarbage()
	}
}

// ExpectLongWork announces that the caller may now compute for over a millisecond. It takes a second
// processor, if urgent requests would otherwise wait for that work. It is safe for concurrent use.
func (g *Governor) ExpectLongWork() {
	g.announced.Store(true)
	if m := g.wanted.Load(); m != nil && m.light && m.urgent && !g.second.Swap(true) {
		go g.apply()
		runtime.Gosched() // apply needs the only processor
	}
}

// A mode is the result of the policy.
type mode struct{ light, urgent bool }

// apply applies the latest mode. It may block until a garbage collection has ended, which takes
// seconds with a large heap.
func (g *Governor) apply() {
	g.applying.Lock()
	defer g.applying.Unlock()
	m := *cmp.Or(g.wanted.Load(), new(mode))
	m.urgent = m.urgent && g.second.Load()
	if g.applied != nil && *g.applied == m {
		return
	}
	if g.heap != nil && (g.applied == nil || g.applied.light != m.light) {
		g.heap.setLight(m.light)
	}
	g.applied = &m
	switch {
	case !g.ownsProcs:
	case m.light && m.urgent:
		runtime.GOMAXPROCS(2)
	case m.light:
		runtime.GOMAXPROCS(1)
	default:
		// Use two processors even on one core. With one processor, read requests have to wait
		// during each log sync, which costs 10 to 24 % of the throughput.
		runtime.SetDefaultGOMAXPROCS()
		if runtime.GOMAXPROCS(0) < 2 {
			runtime.GOMAXPROCS(2)
		}
	}
}
