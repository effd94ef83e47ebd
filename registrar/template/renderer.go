package template

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consulview"
	"github.com/musterhq/muster/sdk"
)

// Config configures a Renderer. Catalog and Client are required.
type Config struct {
	// Catalog supplies the services. Its changes must be passed to [Renderer.Changed].
	Catalog *catalog.Catalog
	// Client reads keys and the registry's history, and reports to the rollouts of settings.
	Client *sdk.Client
	// Node is this host's name.
	Node string
	// Registrar, if set, supplies this host's address and metadata, which the catalog may not have
	// yet. While it drains, a file keeps this host's instances if no others are left.
	Registrar *registrar.Registrar
	// StateDir, if set, is an existing directory for state that must survive a restart: the expired
	// or failing instances that files still list, the reloads that are pending, and the files to
	// restore after an offer or a failed reload.
	StateDir string
	Logger   *slog.Logger
}

// Status describes the state of one file.
type Status struct {
	Dest string `json:"dest"`
	// State is one of:
	//
	//   - "current": the file is up to date.
	//   - "stale": the file is updated, but some of its input may be outdated.
	//   - "kept": the file still lists instances that have expired or are failing.
	//   - "waiting": some input of the template is not known yet.
	//   - "failed": the template, its check or its command failed, or the file lost its owner or group.
	State string `json:"state"`
	// Reason explains any state other than "current".
	Reason string `json:"reason,omitempty"`
}

const (
	stateCurrent = "current"
	stateStale   = "stale"
	stateKept    = "kept"
	stateWaiting = "waiting"
	stateFailed  = "failed"
)

// A Renderer keeps files up to date. It is safe for concurrent use.
type Renderer struct {
	cfg     Config
	workers atomic.Pointer[[]*worker]

	mu   sync.Mutex // serializes Set and Close, and guards stop
	stop func()     // stops the workers and waits for them; nil after Close
}

// New returns a Renderer with no files.
func New(cfg Config) (*Renderer, error) {
	if cfg.Catalog == nil || cfg.Client == nil {
		return nil, errors.New("template: set Config.Catalog and Config.Client")
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	r := &Renderer{cfg: cfg, stop: func() {}}
	r.workers.Store(new([]*worker))
	return r, nil
}

// Set replaces the list of files, reads their templates and starts rendering. On error it changes
// nothing. It does not wait for the cluster. ctx applies only to the call.
func (r *Renderer) Set(ctx context.Context, files []File) error {
	jobs, err := prepareAll(files)
	if err = errors.Join(err, loadErrors(jobs)); err != nil {
		return err
	}
	return r.start(ctx, jobs)
}

// Update is like [Renderer.Set], but tolerates a template that is missing, empty or invalid, or
// whose user or group is unknown. Such a template affects only its own destination. The destination
// keeps its previous template and settings, if any, and has the state "failed" until the new
// template can be loaded. The result "skipped" describes these templates. If err is not nil,
// nothing has changed.
func (r *Renderer) Update(ctx context.Context, files []File) (skipped, err error) {
	jobs, err := prepareAll(files)
	if err != nil {
		return nil, err
	}
	return loadErrors(jobs), r.start(ctx, jobs)
}

// start replaces the workers.
func (r *Renderer) start(ctx context.Context, jobs []job) error {
	r.mu.Lock()
	defer r.mu.Unlock()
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
		delete(previous, j.Dest)
	}
	retireAll(ctx, maps.Values(previous))
	r.workers.Store(&workers)
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	for _, g := range groupByCommand(&r.cfg, workers) {
		running.Go(func() { g.run(ctx) })
	}
	r.stop = func() {
		cancel()
		running.Wait()
	}
	return nil
}

func retireAll(ctx context.Context, workers iter.Seq[*worker]) {
	var retiring sync.WaitGroup
	for w := range workers {
		retiring.Go(func() { w.retire(ctx) })
	}
	retiring.Wait()
}

// Close stops rendering and leaves the files in place, except that it restores a file that holds an
// offered value and waits for its command. A command that is already running has a few seconds.
func (r *Renderer) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stop != nil {
		r.stop()
		r.stop = nil
		retireAll(context.Background(), slices.Values(*r.workers.Load()))
	}
}

// reloadGrace is how long a reload command may keep running after its worker is stopped.
const reloadGrace = 5 * time.Second

// Changed wakes the workers of the files that a catalog change affects. It does not block. Call it
// from catalog.Config.OnChange.
func (r *Renderer) Changed(ch catalog.Change) {
	relinked := ch.Old != nil && (ch.Old.DC() != ch.New.DC() || ch.Old.LinksKnown() != ch.New.LinksKnown())
	local, far := consulview.AllReaddressed(ch)
	readdressed := append(local, far...)
	for _, w := range *r.workers.Load() {
		if ch.Resync { // the store may have been restored or rolled back
			w.keys.outdated.Store(true)
		}
		if relinked || w.dependsOn(ch, readdressed) {
			w.notify()
		}
	}
}

// Status returns the status of each file, in configuration order.
func (r *Renderer) Status() []Status {
	var out []Status
	for _, w := range *r.workers.Load() {
		s := *w.status.Load()
		if s.State != stateFailed && s.State != stateWaiting && r.cfg.Catalog.Staleness() > 0 {
			s.State, s.Reason = stateWaiting, errUnreachable.Error()
		}
		out = append(out, s)
	}
	return out
}
