package governor

import (
	"cmp"
	"os"
	"runtime"
	"sync/atomic"
	"time"
)

const (
	busyShare = 0.9 // of one core
	idleShare = 0.05
	// busyQueue is a number of goroutines that wait for a processor. It tells load where other programs leave a member no whole core.
	busyQueue = 16
	// busyGarbage, in bytes a second, is some ten thousand requests. They may come in bursts that no tick falls into.
	busyGarbage = 40 << 20
	calmTime    = 2 * time.Second
)

// policy decides the mode.
type policy struct{ calm, idle time.Duration }

// observe takes what happened since the last call, and reports whether the mode is light.
func (p *policy) observe(elapsed, cpu time.Duration, runnable, allocated uint64) bool {
	p.calm += elapsed
	if float64(cpu) > busyShare*float64(elapsed) || runnable >= busyQueue || float64(allocated) > busyGarbage*elapsed.Seconds() {
		p.calm = 0
	}
	return p.calm >= calmTime
}

// fellIdle takes the same, and reports the moment at which the process has done next to nothing for calmTime.
func (p *policy) fellIdle(elapsed, cpu time.Duration) bool {
	before := p.idle
	if p.idle += elapsed; float64(cpu) > idleShare*float64(elapsed) {
		p.idle = 0
	}
	return before < calmTime && p.idle >= calmTime
}

// Governor switches between the modes. It begins busy.
type Governor struct {
	ownsProcs bool
	heap      *heap // nil if GOGC is set
	started   atomic.Bool

	// Tick's own:
	policy    policy
	light     bool
	at        time.Time
	cpu       time.Duration
	allocated uint64 // in all, at the last tick; 0 if that was idle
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
	if light := g.policy.observe(elapsed, used, runnable, allocated-before); light != g.light {
		g.light = light
		g.apply()
	}
	if g.policy.fellIdle(elapsed, used) && g.heap != nil {
		g.heap.returnGarbage()
	}
}

func (g *Governor) apply() {
	switch {
	case !g.ownsProcs:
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
