package runtimetune

import (
	"cmp"
	"os"
	"runtime"
	"sync/atomic"
	"time"
)

const (
	busyShare  = 0.9 // fraction of one core
	idleShare  = 0.05
	stillShare = 0.01 // a member that only handles ticks and heartbeats stays below this
	// busyQueue is the number of runnable goroutines that indicates load. It detects load even if
	// competing programs keep the member from using a whole core.
	busyQueue = 16
	// busyGarbage is the allocation rate, in bytes per second, of about ten thousand requests per
	// second. It detects bursts that fall between ticks.
	busyGarbage = 40 << 20
	calmTime    = 2 * time.Second
	urgentTime  = time.Minute // how long a second processor is kept after an urgent request
)

// policy decides the mode.
type policy struct{ calm time.Duration }

// observe takes the usage since the last call and reports whether the mode should be light.
func (p *policy) observe(elapsed, cpu time.Duration, runnable, allocated uint64) bool {
	p.calm += elapsed
	if float64(cpu) > busyShare*float64(elapsed) || runnable >= busyQueue || float64(allocated) > busyGarbage*elapsed.Seconds() {
		p.calm = 0
	}
	return p.calm >= calmTime
}

// A quietPeriod is how long CPU use has stayed below a fraction of one core.
type quietPeriod time.Duration

// reached updates l with the latest CPU usage. The share argument is the fraction of one core above
// which the period restarts. The result is true only for the call in which l reaches calmTime.
func (l *quietPeriod) reached(share float64, elapsed, cpu time.Duration) bool {
	before := *l
	if *l += quietPeriod(elapsed); float64(cpu) > share*float64(elapsed) {
		*l = 0
	}
	return before < quietPeriod(calmTime) && *l >= quietPeriod(calmTime)
}

// urgency remembers the last urgent request.
type urgency struct {
	count uint64
	left  time.Duration
}

// observe takes the total number of urgent requests and reports whether one arrived within
// urgentTime.
func (u *urgency) observe(elapsed time.Duration, count uint64) bool {
	if u.left -= elapsed; count != u.count {
		u.count, u.left = count, urgentTime
	}
	return u.left > 0
}

// A Governor switches between the modes. It starts in busy mode.
type Governor struct {
	// Urgent returns the total number of requests so far that must not wait behind other work. It
	// may be nil. Set it before Start.
	Urgent func() uint64

	ownsProcs bool
	heap      *heap // nil if GOGC is set
	started   atomic.Bool

	// The fields below are used only by Tick.
	policy      policy
	idle, still quietPeriod
	light       bool
	urgency     urgency
	urgent      bool
	at          time.Time
	cpu         time.Duration
	allocated   uint64 // bytes allocated as of the last tick, or 0 if that tick was idle
}

// New returns a Governor and applies busy mode.
func New() *Governor {
	g := &Governor{ownsProcs: os.Getenv("GOMAXPROCS") == ""}
	if os.Getenv("GOGC") == "" {
		g.heap = newHeap()
	}
	g.apply()
	return g
}

// Start enables light mode. Call it after creating everything that is sized by GOMAXPROCS.
func (g *Governor) Start() { g.started.Store(true) }

// Tick samples the load and updates the mode. Call it several times a second, from one goroutine.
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
	if float64(used) > idleShare*float64(elapsed) {
		runnable, allocated = readMetric("/sched/goroutines/runnable:goroutines"), readMetric("/gc/heap/allocs:bytes")
	}
	before := min(cmp.Or(g.allocated, allocated), allocated)
	g.allocated = allocated
	urgent := g.Urgent != nil && g.urgency.observe(elapsed, g.Urgent())
	if light := g.policy.observe(elapsed, used, runnable, allocated-before); light != g.light || urgent != g.urgent {
		g.light, g.urgent = light, urgent
		g.apply()
	}
	// Under light load, do not return the memory of the normal garbage headroom to the operating
	// system. Requests would need that memory again, so returning it would only delay them.
	idle, still := g.idle.reached(idleShare, elapsed, used), g.still.reached(stillShare, elapsed, used)
	if g.heap != nil && (still || idle && reclaimable() > 2*lightHeadroom) {
		g.heap.returnGarbage()
	}
}

func (g *Governor) apply() {
	switch {
	case !g.ownsProcs:
	case g.light && g.urgent:
		runtime.GOMAXPROCS(2)
	case g.light:
		runtime.GOMAXPROCS(1)
	default:
		// Use two processors even on one core. With one processor, read requests have to wait
		// during each log sync, which costs 10 to 24 % of the throughput.
		if runtime.SetDefaultGOMAXPROCS(); runtime.GOMAXPROCS(0) < 2 {
			runtime.GOMAXPROCS(2)
		}
	}
	if g.heap != nil {
		g.heap.setLight(g.light)
	}
}
