package fleet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/rpc"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// A generator is the server in a process that runs simulated hosts. Its exported methods are remote
// procedures, which is why their arguments are aliases of unnamed types.
type generator struct {
	log       *slog.Logger
	admitting sync.Mutex

	mu    sync.Mutex
	hosts map[int]simulatedHost
	late  []time.Duration
	round int
	want  map[service]digest
}

type (
	none = struct{}
	// A hostSpec describes a simulated host.
	hostSpec = struct {
		Host   int
		Args   []string // flags of the agent, without its services
		Token  string   // the file with the token of a wire host, or empty for a light client
		Checks bool
		Used   []service
		// Wait limits the wait until the client is registered and can answer for its services.
		Wait time.Duration
	}
	schedule = struct {
		Start   time.Time
		Changes []change
		Sizes   map[service]int
	}
	outcome = struct {
		Deliveries deliveries
		Late       []time.Duration // how long after its schedule each write began
	}
	// An expectation starts a round of comparisons with the truth.
	expectation = struct{ Digests map[service]digest }
)

// serveGenerator serves the driver on the inherited descriptor 3 until the driver closes it.
func serveGenerator() error {
	g := &generator{hosts: map[int]simulatedHost{}, log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))}
	conn, err := net.FileConn(os.NewFile(3, "driver"))
	if err != nil {
		return err
	}
	server := rpc.NewServer()
	if err := server.RegisterName("generator", g); err != nil {
		return err
	}
	server.ServeConn(conn)
	return nil
}

func (g *generator) host(n int) simulatedHost {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.hosts[n]
}

func (g *generator) all() (hosts []simulatedHost) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, h := range g.hosts {
		hosts = append(hosts, h)
	}
	return hosts
}

// admit delays a host's start while the generator has a backlog. Real hosts have their own
// processors, so their handshakes never time out by waiting for each other's.
func (g *generator) admit() {
	g.admitting.Lock()
	defer g.admitting.Unlock()
	for calm, deadline := 0, time.Now().Add(time.Second); calm < 3 && time.Now().Before(deadline); calm++ {
		time.Sleep(2 * time.Millisecond)
		if readMetric("/sched/goroutines/runnable:goroutines") > 2 {
			calm = -1
		}
	}
}

// Add adds a host, and enrolls it if it is a wire host. Enrolling is cheaper while few hosts run.
func (g *generator) Add(spec hostSpec, added *bool) error {
	state := &hostState{spec: spec, log: g.log.With("host", spec.Host), versions: truth{}}
	var h simulatedHost = &lightClient{hostState: state}
	if spec.Token != "" {
		wire := newWireHost(state)
		if err := wire.enroll(); err != nil {
			return fmt.Errorf("%s: %w", hostName(spec.Host), err)
		}
		h = wire
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.hosts[spec.Host], *added = h, true
	return nil
}

// Start starts a host that has been added, and reports whether it became ready in time.
func (g *generator) Start(host int, ready *bool) (err error) {
	g.admit()
	if *ready, err = g.host(host).start(); err != nil {
		return fmt.Errorf("%s: %w", hostName(host), err)
	}
	return nil
}

// Restart is like Start for a running host, which it stops first.
func (g *generator) Restart(host int, ready *bool) (err error) {
	h := g.host(host)
	if h == nil {
		return fmt.Errorf("%s is not running", hostName(host))
	}
	g.admit()
	if err := h.stop(); err != nil {
		return err
	}
	*ready, err = h.start()
	return err
}

// Return restarts a wire host that has left its first member.
func (g *generator) Return(host int, ready *bool) error {
	if h, ok := g.host(host).(*wireHost); ok && h.moved.Load() {
		return g.Restart(host, ready)
	}
	*ready = true
	return nil
}

// Vanish cuts hosts off, and then stops them.
func (g *generator) Vanish(hosts []int, _ *none) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, n := range hosts {
		if h := g.hosts[n]; h != nil {
			delete(g.hosts, n)
			h.state().cut()
			go h.stop() //nolint:errcheck // it cannot reach the cluster
		}
	}
	return nil
}

// Follow makes a host use one more service.
func (g *generator) Follow(spec hostSpec, ready *bool) error {
	h := g.host(spec.Host)
	if h == nil {
		return fmt.Errorf("%s is not running", hostName(spec.Host))
	}
	h.state().spec.Used = append(h.state().spec.Used, spec.Used...)
	*ready = true
	// A single request may fail while the host moves to another member.
	return poll(context.Background(), spec.Wait, 50*time.Millisecond, h.require)
}

// Begin tracks the scheduled changes, and makes those that belong to this generator's hosts.
func (g *generator) Begin(s schedule, _ *none) error {
	plan := byService(s.Changes)
	for _, h := range g.all() {
		t := newTracker(s.Start, plan, h.state().spec.Used)
		t.sizes = s.Sizes
		h.state().tracker.Store(t)
	}
	g.mu.Lock()
	g.late = nil
	g.mu.Unlock()
	go func() {
		for _, c := range s.Changes {
			h := g.host(c.Instance.host())
			if h == nil {
				continue
			}
			retry.Sleep(context.Background(), time.Until(s.Start.Add(c.At)))
			g.mu.Lock()
			g.late = append(g.late, time.Since(s.Start.Add(c.At)))
			g.mu.Unlock()
			if err := h.apply(c); err != nil {
				h.state().log.Error("cannot make a change", "error", err) // it is counted as missing
			}
		}
	}()
	return nil
}

// Awaiting counts the hosts that some change has not reached yet.
func (g *generator) Awaiting(_ none, hosts *int) error {
	for _, h := range g.all() {
		if t := h.state().tracker.Load(); t != nil && !t.complete() {
			*hosts++
		}
	}
	return nil
}

// Unwell counts the light clients that are stale or not registered.
func (g *generator) Unwell(_ none, hosts *int) error {
	for _, h := range g.all() {
		if light, ok := h.(*lightClient); ok && !light.isWell() {
			*hosts++
		}
	}
	return nil
}

// End stops tracking.
func (g *generator) End(_ none, o *outcome) error {
	o.Deliveries = newDeliveries()
	for _, h := range g.all() {
		if t := h.state().tracker.Swap(nil); t != nil {
			t.addTo(o.Deliveries)
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	o.Late = g.late
	return nil
}

// Expect sets the truth for Compare.
func (g *generator) Expect(e expectation, _ *none) error {
	g.want = e.Digests
	g.round++
	return nil
}

// Compare counts the hosts that have not matched the truth since Expect.
func (g *generator) Compare(_ none, wrong *int) error {
	if g.round == 0 {
		return errors.New("there is no truth to compare with")
	}
	for _, h := range g.all() {
		if h.state().matched != g.round && !h.matches(g.want) {
			*wrong++
		} else {
			h.state().matched = g.round
		}
	}
	return nil
}

// Pause suspends garbage collection until the process has grown by the given number of bytes.
// Zero resumes it. One collection delays hundreds of hosts at once, which no real fleet sees.
// A collection is costly too, so Pause collects first only if a quarter of the allowance is spent.
func (g *generator) Pause(allowance int64, _ *none) error {
	if allowance == 0 {
		debug.SetGCPercent(generatorGCPercent)
		debug.SetMemoryLimit(math.MaxInt64)
		return nil
	}
	allowance = max(allowance, 64<<20)
	const live, objects = "/gc/heap/live:bytes", "/memory/classes/heap/objects:bytes"
	debug.SetGCPercent(-1) // this waits for a collection in progress, and ends the periodic ones
	if readMetric(objects)-readMetric(live) > allowance/4 {
		runtime.GC()
	}
	unused := readMetric("/memory/classes/heap/free:bytes") + readMetric("/memory/classes/heap/released:bytes")
	debug.SetMemoryLimit(readMetric("/memory/classes/total:bytes") - unused + allowance)
	return nil
}

// generatorGCPercent applies while the fleet grows.
const generatorGCPercent = 150

// Collections returns the number of garbage collections so far.
func (*generator) Collections(_ none, n *int) error {
	*n = int(readMetric("/gc/cycles/total:gc-cycles"))
	return nil
}

func readMetric(name string) int64 {
	sample := []metrics.Sample{{Name: name}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}
