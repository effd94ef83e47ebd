package template

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/sdk"
)

// Config is what a Renderer needs. Catalog and Client are required.
type Config struct {
	// Catalog supplies the services. Its changes must be passed to [Renderer.Changed].
	Catalog *catalog.Catalog
	// Client reads keys and the registry's history.
	Client *sdk.Client
	// Node is this host's name.
	Node string
	// StateDir, if set, is an existing folder in which retained instances and pending reloads outlive the process.
	StateDir string
	Logger   *slog.Logger
}

// Status tells how one file stands.
type Status struct {
	Dest string `json:"dest"`
	// State is "current", "stale" (the file is updated, but some of its input may be outdated),
	// "kept" (the file lists instances that expired or fail), "waiting" (an answer is unknown) or "failed".
	State string `json:"state"`
	// Reason explains each state but "current".
	Reason string `json:"reason,omitempty"`
}

const (
	stateCurrent = "current"
	stateStale   = "stale"
	stateKept    = "kept"
	stateWaiting = "waiting"
	stateFailed  = "failed"
)

// Renderer keeps files up to date. See the package comment.
type Renderer struct {
	cfg     Config
	workers atomic.Pointer[[]*worker]

	turn sync.Mutex // serializes Set and Close, and guards stop
	stop func()     // ends the workers and waits for them; nil after Close
}

// New makes a Renderer without files.
func New(cfg Config) (*Renderer, error) {
	if cfg.Catalog == nil || cfg.Client == nil {
		return nil, errors.New("template: set Config.Catalog and Config.Client")
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	r := &Renderer{cfg: cfg, stop: func() {}}
	r.workers.Store(new([]*worker))
	return r, nil
}

// Set replaces the list of files, reads their templates and starts rendering. After an error nothing has changed. It does not wait for the
// cluster, and ctx bounds nothing after it has returned.
func (r *Renderer) Set(ctx context.Context, files []File) error {
	jobs, err := prepareAll(files)
	if err = errors.Join(err, loadErrors(jobs)); err != nil {
		return err
	}
	return r.start(ctx, jobs)
}

// Update is like [Renderer.Set], but a template that is missing, empty or invalid, or whose user or
// group is unknown, affects only its own destination. That one keeps its previous template and
// settings, if it has any, and has the state "failed" until it can be loaded. skipped describes
// these files. After err nothing has changed.
func (r *Renderer) Update(ctx context.Context, files []File) (skipped, err error) {
	jobs, err := prepareAll(files)
	if err != nil {
		return nil, err
	}
	return loadErrors(jobs), r.start(ctx, jobs)
}

// start replaces the workers.
func (r *Renderer) start(ctx context.Context, jobs []job) error {
	r.turn.Lock()
	defer r.turn.Unlock()
	if r.stop == nil {
		return errors.New("template: the renderer is closed")
	}
	r.stop()
	previous := map[string]*worker{}
	for _, w := range *r.workers.Load() {
		previous[w.Dest] = w
	}
	workers := make([]*worker, len(jobs))
	for i, j := range jobs {
		workers[i] = newWorker(&r.cfg, j, previous[j.Dest])
	}
	r.workers.Store(&workers)
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	for _, w := range workers {
		running.Go(func() { w.run(ctx) })
	}
	r.stop = func() {
		cancel()
		running.Wait()
	}
	return nil
}

// Close stops rendering and leaves the files in place. A running reload command has a few seconds to finish.
func (r *Renderer) Close() {
	r.turn.Lock()
	defer r.turn.Unlock()
	if r.stop != nil {
		r.stop()
		r.stop = nil
	}
}

// reloadGrace is how long a reload command may run even if its worker is stopped.
const reloadGrace = 5 * time.Second

// Changed is for catalog.Config.OnChange. It does not block.
func (r *Renderer) Changed(ch catalog.Change) {
	relinked := ch.Old != nil && (ch.Old.DC() != ch.New.DC() || ch.Old.LinksKnown() != ch.New.LinksKnown())
	for _, w := range *r.workers.Load() {
		if ch.Resync { // the store may have been restored or rolled back
			w.keys.outdated.Store(true)
		}
		if relinked || w.dependsOn(ch) {
			w.poke()
		}
	}
}

// Status lists the files in the order of the configuration.
func (r *Renderer) Status() []Status {
	var out []Status
	for _, w := range *r.workers.Load() {
		s := *w.status.Load()
		if s.State != stateFailed && s.State != stateWaiting && r.cfg.Catalog.Staleness() > 0 {
			s.State, s.Reason = stateWaiting, errAway.Error()
		}
		out = append(out, s)
	}
	return out
}
