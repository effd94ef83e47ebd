package template

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/protocol/pulse"
)

// A group holds the workers whose files share a command. One goroutine updates them all, so the
// command never runs while a file is being installed. A file without a command is a group of one.
type group struct {
	cfg     *Config
	workers []*worker
	wake    chan struct{} // receives a signal when a worker becomes due
}

// groupByCommand compares commands as they run, so one that names {{.Path}} is not shared.
func groupByCommand(cfg *Config, workers []*worker) (groups []*group) {
	byCommand := map[string]*group{}
	for _, w := range workers {
		key := strings.Join(w.Command.expand(w.Dest), "\x00")
		if w.wanted != nil && !slices.Equal(w.wanted.Command, w.Command) {
			key = "" // the command changes as soon as the new template can be loaded
		}

		g := byCommand[key]
		if g == nil || key == "" {
			g = &group{cfg: cfg, wake: make(chan struct{}, 1)}
			groups, byCommand[key] = append(groups, g), g
		}
		g.workers = append(g.workers, w)
	}
	return groups
}

func (g *group) run(ctx context.Context) {
	var listening sync.WaitGroup
	defer listening.Wait()
	for _, w := range g.workers {
		defer w.keys.reset()
		defer w.pin(nil, true)
		listening.Go(func() { w.listen(ctx, g.wake) })
	}

	g.undoInterrupted(ctx)
	for due := g.workers; ctx.Err() == nil; {
		permissions := pulse.Of(g.cfg.Client.Conn()).Changed()
		drafts := g.update(ctx, due)
		if ctx.Err() != nil {
			return
		}
		for _, d := range drafts {
			if d.due {
				d.w.conclude(ctx, d)
			}
		}
		due = g.await(ctx, permissions)
	}
}

// await returns the workers that need an update, as soon as there are any or ctx is done.
func (g *group) await(ctx context.Context, permissions <-chan struct{}) (due []*worker) {
	for permitted := false; ctx.Err() == nil; {
		delay := recheck
		for _, w := range g.workers {
			left := time.Until(w.nextUpdate)
			if w.debouncing.Load() {
				left = recheck
			}
			if w.due.Swap(false) || left <= 0 || permitted && w.awaitsPermission {
				due = append(due, w)
			}
			delay = min(delay, left)
		}
		if len(due) > 0 {
			break
		}

		select {
		case <-ctx.Done():
		case <-time.After(delay):
		case <-g.wake:
		case <-permissions:
			permitted, permissions = true, nil
		}
	}
	return due
}

// listen makes the worker due whenever its input has changed, and signals that on wake.
func (w *worker) listen(ctx context.Context, wake chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.settings.stepped:
		case <-w.wake:
			if wait := w.wait.Load(); wait != nil {
				w.debouncing.Store(true)
				w.debounce(ctx, *wait)
			}
		}
		w.due.Store(true)
		w.debouncing.Store(false)
		chanutil.Signal(wake)
	}
}

// update brings the due files up to date, along with those that changed with them. It returns a
// draft for each worker.
func (g *group) update(ctx context.Context, due []*worker) []*draft {
	due = slices.Clone(due)
	for _, w := range g.workers {
		w.loadWanted()
		w.chooseOffer()
		// Offers and first renderings ignore File.Wait.
		first := w.wait.Load() == nil && w.status.Load().State == stateWaiting
		if first || w.settings.trial != nil || w.state.Committed != nil {
			due = append(due, w)
		}
	}

	for { // each repetition ends a trial
		g.prepareOffers(ctx)
		drafts := g.render(ctx, due)
		if refused := g.apply(ctx, drafts); !refused || ctx.Err() != nil {
			return drafts
		}
		for _, d := range drafts {
			if d.due {
				due = append(due, d.w)
			}
		}
	}
}

// apply checks and installs the drafts, and runs the command. If it reports that an offer was
// refused, the files must be rendered again.
func (g *group) apply(ctx context.Context, drafts []*draft) (refused bool) {
	changes := splitIntoChanges(drafts)
	for _, c := range changes {
		if c.due && (!c.rejected || c.retryDue()) {
			c.check(ctx)
		}
	}
	if ctx.Err() != nil {
		return false
	}
	for _, d := range drafts {
		refused = d.judgeOffer() || refused
	}
	if refused {
		return true
	}

	// Rejected content may only have lacked the new content of another file, which may have been
	// rejected too, or held back with it. Neither must fail an offer, though.
	offering := slices.ContainsFunc(drafts, (*draft).loadsOffer)
	news := slices.ContainsFunc(changes, func(c *change) bool {
		return slices.ContainsFunc(c.drafts, func(d *draft) bool { return d.ready && d.differs })
	})
	for _, c := range changes {
		switch {
		case c.rejected && offering:
			c.postpone()
		case offering || !news || c.checked:
		case c.rejected || slices.ContainsFunc(c.drafts, (*draft).held):
			c.check(ctx)
		}
	}

	for _, d := range drafts {
		d.prepare(ctx)
	}
	if !slices.ContainsFunc(drafts, (*draft).needsCommand) {
		changes = nil // content that awaits the command's verdict is not due
	}

	var failed error
	if changes != nil && ctx.Err() == nil {
		failed = g.install(ctx, changes, offering)
	}
	for _, d := range drafts {
		refused = d.finish(ctx, failed) || refused
	}
	return refused
}

// reload runs the command once for all files that it is due for. It hides what the drafts have read
// in the command's output.
func (g *group) reload(ctx context.Context, drafts ...*draft) error {
	if slices.ContainsFunc(g.workers, func(w *worker) bool { return w.state.ReloadDue }) {
		var timeout time.Duration
		var secrets []redactor
		for _, w := range g.workers {
			timeout, secrets = max(timeout, w.Timeout), append(secrets, w.installedSecrets())
		}
		for _, d := range drafts {
			if d.pass != nil {
				r := &secrets[slices.Index(g.workers, d.w)]
				r.read = withValues(r.read, d.pass.keys)
			}
		}
		if err := g.workers[0].Command.run(ctx, timeout, g.workers[0].Dest, secrets...); err != nil {
			return err
		}
	}

	for _, w := range g.workers {
		w.reloaded()
	}
	return nil
}
