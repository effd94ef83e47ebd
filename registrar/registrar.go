package registrar

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/outlast"
)

// Options are what a Registrar needs besides its Config. Store is needed.
type Options struct {
	Store  Store
	Logger *slog.Logger
	// Probe replaces the network of the checks.
	Probe func(context.Context, discovery.Check) probe.Result
	// Random gives numbers in [0,1) for jitter; math/rand if nil. It must be safe for concurrent use.
	Random func() float64
	// Parallel bounds the probes running at once; 64 if 0.
	Parallel int
}

// ErrClosed is returned by methods of a Registrar that was closed.
var ErrClosed = errors.New("registrar is closed")

// ErrRestart: a reload changed something that only a restart can.
var ErrRestart = errors.New("can't be changed by a reload: restart the registrar")

// Registrar keeps instances registered. See the package comment.
type Registrar struct {
	store  Store
	logger *slog.Logger
	runner *probe.Runner
	file   *leaseFile
	agent  *agent
	opened time.Time
	wake   chan struct{}
	cancel context.CancelFunc
	ended  chan struct{} // closed when the agent's goroutine has ended

	// These belong to the agent's goroutine: where addresses come from, and which were found out when.
	resolver   *resolver
	resolved   map[string]string
	resolvedAt time.Time

	closing sync.Mutex // serializes Close and Abandon; taken before mu

	defining struct { // serializes changes of the definitions and their checks; taken before mu
		sync.Mutex
		sources map[string]map[discovery.Ref]ServiceConfig
		addrs   map[string]string // by specification, the last address found
	}

	mu struct { // guards what the agent's goroutine and the methods share
		sync.Mutex
		cfg      Config
		defs     map[discovery.Ref]definition
		provided map[discovery.CheckKind]probeFunc
		draining bool
		away     bool // the drain was not stored: the store is silent
		closed   bool
		drained  chan struct{} // closed when the draining state is stored
		status   Status
	}
}

// Status tells how a registrar stands.
type Status struct {
	// Lease is 0 if none is held.
	Lease int64 `json:"lease"`
	// Registered are the instances that were given traffic, Pending those waiting for their first pass or an address,
	// Blocked those in another registrar's hands; each as ns/svc/id, sorted.
	Registered []string `json:"registered"`
	Pending    []string `json:"pending"`
	Blocked    []string `json:"blocked"`
	Draining   bool     `json:"draining"`
	// Ready tells that all instances are registered and pass or warn.
	Ready bool `json:"ready"`
	// Error is what the store said last, empty if all is well.
	Error string `json:"error,omitempty"`
}

// Open starts registering. It fails only for what trying again can't help: a bad configuration, an unusable lease file.
// ctx bounds nothing after Open has returned.
func Open(ctx context.Context, cfg Config, opts Options) (*Registrar, error) {
	if opts.Store == nil {
		return nil, invalid("Options.Store is needed")
	}
	if err := cfg.Normalize(); err != nil {
		return nil, err
	}
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	if opts.Random == nil {
		opts.Random = rand.Float64
	}
	file, mem, err := openLeaseFile(cfg.Lease.File, cfg.Node.Name)
	if err != nil {
		return nil, err
	}
	r := &Registrar{store: opts.Store, logger: opts.Logger, file: file, wake: make(chan struct{}, 1), ended: make(chan struct{})}
	r.opened, r.mu.cfg, r.mu.provided = time.Now(), cfg, map[discovery.CheckKind]probeFunc{}
	r.defining.sources, r.defining.addrs = map[string]map[discovery.Ref]ServiceConfig{}, map[string]string{}
	actx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r.cancel = cancel
	r.agent = &agent{
		store: opts.Store, file: file, logger: opts.Logger, random: opts.Random, ttl: cfg.Lease.TTL, owner: cfg.Node.Name,
		// Later incarnations have greater epochs, also if the file was lost.
		epoch:  max(mem.Epoch+1, uint64(max(0, time.Now().UnixMilli()))),
		stored: map[discovery.Ref]held{}, refused: map[discovery.Ref]discovery.State{}, told: map[discovery.Ref]string{},
		adopted: map[discovery.Ref]bool{}, tallies: map[discovery.Ref]*tally{},
	}
	r.agent.remember(mem)
	r.resolver = newResolver(cfg.Store.Endpoints, func() (urls []string, err error) {
		err = r.agent.call(actx, func(ctx context.Context) (err error) {
			urls, err = members(ctx, r.store)
			return err
		})
		return urls, err
	})
	r.runner, err = probe.Open(ctx, probe.Config{
		Logger: opts.Logger, Parallel: opts.Parallel, Probe: r.probes(opts.Probe), Random: opts.Random,
		OnChange: func(probe.Key, probe.State) { r.poke() },
	})
	if err == nil {
		err = r.redefine()
	}
	if err != nil {
		cancel()
		file.close()
		return nil, err
	}
	r.warnOfTags(cfg)
	go r.run(actx)
	return r, nil
}

// poke wakes the agent.
func (r *Registrar) poke() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// run is the agent's goroutine.
func (r *Registrar) run(ctx context.Context) {
	defer close(r.ended)
	leaving, said := false, ""
	for ctx.Err() == nil {
		// The checks run whether or not the store is there.
		rerr := r.locate()
		r.mu.Lock()
		draining := r.mu.draining
		r.mu.Unlock()
		if draining && !leaving {
			r.agent.retryAt = time.Time{} // a drain has no time to wait a failure out
		}
		leaving = draining
		if text := errorText(rerr); text != said {
			if said = text; rerr != nil && !draining {
				r.logger.Warn("services wait for an address to be registered at", "error", rerr)
			}
		}
		next, done := r.agent.step(ctx, func() map[discovery.Ref]wish { return r.wishes(draining) }, time.Now)
		if rerr != nil { // an address that isn't there yet
			next = minTime(next, time.Now().Add(time.Second))
		}
		r.publish(draining && done, rerr)
		timer := time.NewTimer(time.Until(next))
		select {
		case <-ctx.Done():
		case <-r.wake:
		case <-timer.C:
		}
		timer.Stop()
	}
}

func minTime(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func checksOf(defs map[discovery.Ref]definition) map[probe.Key]discovery.Check {
	out := map[probe.Key]discovery.Check{}
	for ref, d := range defs {
		for id, c := range d.checks {
			if !d.unresolved || c.Kind == discovery.CheckTTL {
				out[probe.Key{Instance: ref, Check: id}] = c
			}
		}
	}
	return out
}

// publish makes the agent's state visible, and tells Drain.
func (r *Registrar) publish(drained bool, rerr error) {
	a := r.agent
	s := Status{Lease: a.lease, Registered: []string{}, Blocked: []string{}, Error: errorText(errors.Join(rerr, a.lastErr))}
	for ref, h := range a.stored {
		if h.state != discovery.StateStarting {
			s.Registered = append(s.Registered, ref.String())
		}
	}
	for ref, offered := range a.refused {
		if offered != discovery.StateStarting {
			s.Blocked = append(s.Blocked, ref.String())
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	ready := len(s.Blocked) == 0 && s.Error == "" && r.mu.defs != nil
	for ref, d := range r.mu.defs {
		h, ok := a.stored[ref]
		offered, refused := a.refused[ref]
		if !ok && !refused || h.state == discovery.StateStarting || offered == discovery.StateStarting {
			s.Pending = append(s.Pending, ref.String())
		}
		ready = ready && ok && (len(d.checks) == 0 || h.health != nil && h.health.Status.Serving())
	}
	for _, names := range [][]string{s.Registered, s.Pending, s.Blocked} {
		slices.Sort(names)
	}
	s.Draining = r.mu.draining
	s.Ready = ready && !s.Draining
	r.mu.status = s
	if drained && r.mu.drained != nil {
		close(r.mu.drained)
		r.mu.drained = nil
	}
}

// Status returns how the registrar stands.
func (r *Registrar) Status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.status
}

// Checks returns how the checks stand.
func (r *Registrar) Checks() map[probe.Key]probe.State { return r.runner.States() }

// Report tells a ttl check its status.
func (r *Registrar) Report(k probe.Key, s discovery.Status, output string) error {
	return r.runner.Report(k, s, output)
}

// Config returns the configuration in force.
func (r *Registrar) Config() Config {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.cfg
}

// Reload replaces the configuration. All of it is validated first; on an error nothing has changed. The lease stays,
// and with it everything that is the same. Store, node name, lease and API can't be changed without a restart.
func (r *Registrar) Reload(cfg Config) error {
	if err := cfg.Normalize(); err != nil {
		return err
	}
	if err := cfg.Validate(); err != nil {
		return err
	}
	r.defining.Lock()
	defer r.defining.Unlock()
	for _, services := range r.defining.sources {
		for _, s := range services {
			if _, err := cfg.definition(&s, anyAddress); err != nil {
				return invalid("node: service %q: %w", s.Name, err)
			}
		}
	}
	if err := r.configure(cfg); err != nil {
		return err
	}
	defer r.poke()
	return r.redefine()
}

// configure replaces the configuration unless that needs a restart.
func (r *Registrar) configure(cfg Config) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.closed {
		return ErrClosed
	}
	old := r.mu.cfg
	for _, f := range []struct {
		name string
		same bool
	}{
		{"store.endpoints", slices.Equal(old.Store.Endpoints, cfg.Store.Endpoints)},
		{"store.tls", old.Store.TLS == cfg.Store.TLS},
		{"store.user", old.Store.User == cfg.Store.User && old.Store.PasswordFile == cfg.Store.PasswordFile},
		{"node.name", old.Node.Name == cfg.Node.Name},
		{"lease", old.Lease == cfg.Lease},
		{"api", old.API == cfg.API},
	} {
		if !f.same {
			return invalid("%s %w", f.name, ErrRestart)
		}
	}
	r.mu.cfg = cfg
	r.warnOfTags(cfg)
	return nil
}

// warnOfTags tells of tags that look like several. One with = in it is a setting for some program, such as Traefik.
func (r *Registrar) warnOfTags(cfg Config) {
	for _, s := range cfg.Services {
		for _, tag := range s.Tags {
			if strings.Contains(tag, ",") && !strings.Contains(tag, "=") {
				r.logger.Warn("a tag with a comma is one tag, which DNS can't find by its parts: if several are meant, give each its own --tag, or its own place in the list",
					"service", s.Name, "tag", tag)
			}
		}
	}
}

// ErrStoreAway: nothing was heard of the store for so long that leaving went on without it.
var ErrStoreAway = errors.New("the store doesn't answer")

const (
	// storeSilence is how long somebody who leaves waits for a store that says nothing, awaySilence once it has been
	// silent for that long.
	storeSilence = 3 * time.Second
	awaySilence  = 500 * time.Millisecond
)

// Drain takes the instances out of traffic: they are stored as DRAINING, so that DNS and watchers leave them out, and
// Drain returns after the configured delay from then. It waits no longer than drain.timeout for the store, and a few
// seconds if nothing is heard of it (ErrStoreAway). If ctx ends it returns at once; the instances stay draining.
func (r *Registrar) Drain(ctx context.Context) error {
	r.mu.Lock()
	if r.mu.closed {
		r.mu.Unlock()
		return ErrClosed
	}
	delay, timeout := *r.mu.cfg.Drain.Delay, r.mu.cfg.Drain.Timeout
	if r.mu.drained == nil {
		r.mu.drained = make(chan struct{})
	}
	r.mu.draining = true
	drained := r.mu.drained
	r.mu.Unlock()
	r.poke()
	if err := r.awaitDrained(ctx, drained, timeout); err != nil {
		return err
	}
	if len(r.Status().Registered) == 0 {
		return nil // nobody was sent here
	}
	timer := time.NewTimer(delay)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Undrain ends a Drain: the instances get traffic again as their checks allow.
func (r *Registrar) Undrain() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.draining, r.mu.away = false, false
	r.poke()
}

// awaitDrained waits until draining is stored, as long as there is hope.
func (r *Registrar) awaitDrained(ctx context.Context, drained <-chan struct{}, timeout time.Duration) error {
	began := time.Now()
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("draining was not stored within %v: %w", timeout, context.DeadlineExceeded))
	defer cancel()
	for {
		hope := time.Until(began.Add(storeSilence))
		if heard := time.Unix(0, r.agent.heard.Load()); heard.After(began) {
			hope = time.Until(heard.Add(storeSilence))
		}
		if hope <= 0 {
			r.mu.Lock()
			r.mu.away = true
			r.mu.Unlock()
			return ErrStoreAway
		}
		timer := time.NewTimer(hope)
		select {
		case <-drained:
			timer.Stop()
			return nil
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return context.Cause(ctx)
		case <-r.ended:
			timer.Stop()
			return ErrClosed
		}
	}
}

// Close ends the lease, and the registrations with it, and stops. It waits a few seconds for the store, or as long as
// ctx lasts if that is less, though a second at least; if it fails, the error says so and the lease runs out by itself. It may be called again.
func (r *Registrar) Close(ctx context.Context) error {
	if !r.halt() {
		return nil
	}
	patience := storeSilence
	r.mu.Lock()
	if r.mu.away {
		patience = awaySilence
	}
	r.mu.Unlock()
	ctx, release := outlast.Context(ctx, outlast.Grace)
	defer release()
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	err := r.agent.leave(ctx)
	r.file.close()
	return err
}

// Abandon stops without a word to the store: the registrations stay until the lease ends, or a registrar with the same
// lease file adopts it.
func (r *Registrar) Abandon() {
	if r.halt() {
		r.file.close()
	}
}

// halt stops the goroutines and reports whether this call did.
func (r *Registrar) halt() bool {
	r.closing.Lock()
	defer r.closing.Unlock()
	r.mu.Lock()
	first := !r.mu.closed
	r.mu.closed = true
	r.mu.Unlock()
	if !first {
		return false
	}
	r.cancel()
	<-r.ended
	_ = r.runner.Close()
	return true
}

func hex(id int64) string { return strconv.FormatInt(id, 16) }
