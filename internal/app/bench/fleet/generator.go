package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/rpc"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/process/housekeeping"
)

// A generator is the server in a process that runs light clients. Its exported methods are remote
// procedures, which is why their arguments are aliases of unnamed types.
type generator struct {
	log       *slog.Logger
	admitting sync.Mutex

	mu    sync.Mutex
	hosts map[int]*lightClient
	late  []time.Duration
	round int
	want  map[service]digest
}

type (
	none = struct{}
	// A hostSpec describes a light client.
	hostSpec = struct {
		Host   int
		Args   []string // flags of the agent, without its services
		Checks bool
		Used   []service
		// Wait limits the wait until the client is registered and can answer for its services.
		Wait time.Duration
	}
	schedule = struct {
		Start   time.Time
		Changes []change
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
	housekeeping.SlowDown(time.Minute)
	g := &generator{hosts: map[int]*lightClient{}, log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))}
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

func (g *generator) host(n int) *lightClient {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.hosts[n]
}

func (g *generator) all() (hosts []*lightClient) {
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
		if time.Sleep(2 * time.Millisecond); readMetric("/sched/goroutines/runnable:goroutines") > 2 {
			calm = -1
		}
	}
}

// Start starts a light client, and reports whether it became ready in time.
func (g *generator) Start(spec hostSpec, ready *bool) (err error) {
	g.admit()
	h := &lightClient{spec: spec, log: g.log.With("host", spec.Host), versions: truth{}}
	if *ready, err = h.start(); err != nil {
		return fmt.Errorf("%s: %w", hostName(spec.Host), err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.hosts[spec.Host] = h
	return nil
}

// Restart is like Start for a running light client, which it stops first.
func (g *generator) Restart(host int, ready *bool) (err error) {
	h := g.host(host)
	if h == nil {
		return fmt.Errorf("%s is not running", hostName(host))
	}
	g.admit()
	if err := h.agent.Load().Close(); err != nil {
		return err
	}
	*ready, err = h.start()
	return err
}

// Vanish cuts light clients off, and then stops them.
func (g *generator) Vanish(hosts []int, _ *none) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, n := range hosts {
		if h := g.hosts[n]; h != nil {
			delete(g.hosts, n)
			h.cut()
			go h.agent.Load().Close() //nolint:errcheck // it cannot reach the cluster
		}
	}
	return nil
}

// Follow makes a light client use one more service.
func (g *generator) Follow(spec hostSpec, _ *none) error {
	h := g.host(spec.Host)
	if h == nil {
		return fmt.Errorf("%s is not running", hostName(spec.Host))
	}
	h.spec.Used = append(h.spec.Used, spec.Used...)
	// A single request may fail while the host moves to another member.
	return poll(context.Background(), spec.Wait, 100*time.Millisecond, h.require)
}

// Begin tracks the scheduled changes, and makes those that belong to this generator's hosts.
func (g *generator) Begin(s schedule, _ *none) error { //nolint:unparam // net/rpc needs the result
	plan := byService(s.Changes)
	for _, h := range g.all() {
		h.tracker.Store(newTracker(s.Start, plan, h.spec.Used))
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
				h.log.Error("cannot make a change", "error", err) // it is counted as missing
			}
		}
	}()
	return nil
}

// Awaiting counts the hosts that some change has not reached yet.
func (g *generator) Awaiting(_ none, hosts *int) error { //nolint:unparam // net/rpc needs the result
	for _, h := range g.all() {
		if t := h.tracker.Load(); t != nil && !t.complete() {
			*hosts++
		}
	}
	return nil
}

// End stops tracking.
func (g *generator) End(_ none, o *outcome) error {
	o.Deliveries = newDeliveries()
	for _, h := range g.all() {
		if t := h.tracker.Swap(nil); t != nil {
			t.addTo(o.Deliveries)
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	o.Late = g.late
	return nil
}

// Expect sets the truth for Compare.
func (g *generator) Expect(e expectation, _ *none) error { //nolint:unparam // net/rpc needs the result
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
		if h.matched != g.round && !h.matches(g.want) {
			*wrong++
		} else {
			h.matched = g.round
		}
	}
	return nil
}

// Pause suspends garbage collection until the heap has grown by the given number of bytes for each
// host. Zero resumes it. One collection delays hundreds of hosts at once, which no real fleet sees.
// A collection is costly too, so Pause collects first only if half of the allowance is spent.
func (g *generator) Pause(allowance int64, _ *none) error { //nolint:unparam // net/rpc needs the result
	if allowance == 0 {
		debug.SetGCPercent(generatorGCPercent)
		return nil
	}
	allowance = max(allowance*int64(len(g.all())), 64<<20)
	const live, objects = "/gc/heap/live:bytes", "/memory/classes/heap/objects:bytes"
	debug.SetGCPercent(-1) // this waits for a collection in progress
	if readMetric(objects)-readMetric(live) > allowance/2 {
		runtime.GC()
	}
	debug.SetGCPercent(int(100*allowance/(readMetric(live)+readMetric("/gc/scan/stack:bytes")+1)) + 1)
	return nil
}

// generatorGCPercent applies while the fleet grows.
const generatorGCPercent = 150

// Collections returns the number of garbage collections so far.
func (*generator) Collections(_ none, n *int) error { //nolint:unparam // net/rpc needs the result
	*n = int(readMetric("/gc/cycles/total:gc-cycles"))
	return nil
}

func readMetric(name string) int64 {
	sample := []metrics.Sample{{Name: name}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}
