package runtimetune

import (
	"cmp"
	"os"
	"runtime"
	"sync/atomic"
	"time"
)

const (
	busyShare  = 0.9 // of one core
	idleShare  = 0.05
	stillShare = 0.01 // ticks and heartbeats alone stay below it
	// busyQueue is a number of goroutines that wait for a processor. It tells load where other programs leave a member no whole core.
	busyQueue = 16
	// busyGarbage, in bytes a second, is some ten thousand requests. They may come in bursts that no tick falls into.
	busyGarbage = 40 << 20
	calmTime    = 2 * time.Second
	urgentTime  = time.Minute // how long an urgent request keeps a second processor
)

// policy decides the mode.
type policy struct{ calm time.Duration }

// observe takes what happened since the last call, and reports whether the mode is light.
func (p *policy) observe(elapsed, cpu time.Duration, runnable, allocated uint64) bool {
	p.calm += elapsed
	if float64(cpu) > busyShare*float64(elapsed) || runnable >= busyQueue || float64(allocated) > busyGarbage*elapsed.Seconds() {
		p.calm = 0
	}
	return p.calm >= calmTime
}

// lull is how long the process has stayed below a share of one core.
type lull time.Duration

// reached reports the moment at which that has lasted for calmTime.
func (l *lull) reached(share float64, elapsed, cpu time.Duration) bool {
	before := *l
	if *l += lull(elapsed); float64(cpu) > share*float64(elapsed) {
		*l = 0
	}
	return before < lull(calmTime) && *l >= lull(calmTime)
}

// urgency remembers the last urgent request.
type urgency struct {
	count uint64
	left  time.Duration
}

// observe takes the number of urgent requests so far, and reports whether one came within urgentTime.
func (u *urgency) observe(elapsed time.Duration, count uint64) bool {
	if u.left -= elapsed; count != u.count {
		u.count, u.left = count, urgentTime
	}
	return u.left > 0
}

// Governor switches between the modes. It begins busy.
type Governor struct {
	// Urgent counts the requests that must not wait behind other work. It may be nil. Set it before Start.
	Urgent func() uint64

	ownsProcs bool
	heap      *heap // nil if GOGC is set
	started   atomic.Bool

	// Tick's own:
	policy      policy
	idle, still lull
	light       bool
	urgency     urgency
	urgent      bool
	at          time.Time
	cpu         time.Duration
	allocated   uint64 // in all, at the last tick; 0 if that was idle
}

// New applies the busy mode.
func New() *Governor {
	g := &Governor{ownsProcs: os.Getenv("GOMAXPROCS") == ""}
	if os.Getenv("GOGC") == "" {
		g.heap = newHeap()
	}
	g.apply()
	return g
}

// Start allows the light mode. Call it once everything that takes its size from GOMAXPROCS has been made.
func (g *Governor) Start() { g.started.Store(true) }

// Tick looks at the load. One goroutine calls it, several times a second.
func (g *Governor) Tick() {
	cpu, known := processCPU()
	now := time.Now()
	first, elapsed, used := g.at.IsZero(), now.Sub(g.at), cpu-g.cpu
	if elapsed < 50*time.Millisecond { // a late tick and the next one say nothing about the load
		return
	}
	g.at, g.cpu = now, cpu
	if first || !known || !g.started.Load() {
		return
	}
	var runnable, allocated uint64
	if float64(used) > idleShare*float64(elapsed) {
		runnable, allocated = read("/sched/goroutines/runnable:goroutines"), read("/gc/heap/allocs:bytes")
	}
	before := min(cmp.Or(g.allocated, allocated), allocated)
	g.allocated = allocated
	urgent := g.Urgent != nil && g.urgency.observe(elapsed, g.Urgent())
	if light := g.policy.observe(elapsed, used, runnable, allocated-before); light != g.light || urgent != g.urgent {
		g.light, g.urgent = light, urgent
		g.apply()
	}
	// Under a light load, returning the light mode's own head-room would only delay requests: they fill it again.
	idle, still := g.idle.reached(idleShare, elapsed, used), g.still.reached(stillShare, elapsed, used)
	if g.heap != nil && (still || idle && spare() > 2*lightHeadroom) {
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
		// Even on one core: with one processor, reads wait at each sync of the log, which costs 10 to 24 % of the throughput.
		if runtime.SetDefaultGOMAXPROCS(); runtime.GOMAXPROCS(0) < 2 {
			runtime.GOMAXPROCS(2)
		}
	}
	if g.heap != nil {
		g.heap.setLight(g.light)
	}
}
