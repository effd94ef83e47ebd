package template

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"

	"github.com/musterhq/muster/discovery/catalog"
)

// A draft is one file's part in one update of its group.
type draft struct {
	w   *worker
	old fs.FileInfo // the destination before the update, or nil if it was missing
	rendering

	// due is set if the update is to act on the file, and to report its outcome.
	due bool
	// differs is set if installing the output would change the destination.
	differs bool
	// ready is set once the output may be installed.
	ready bool
	// cutOff is set if the file tries an offer, and cannot judge it without the cluster.
	cutOff bool
	// awaitsVerdict is set if content is to be judged by the command. That is the output, or else
	// what an earlier update has installed.
	awaitsVerdict bool
	content       []byte
}

// A rendering is the result of executing a template.
type rendering struct {
	pass  *pass // nil if the template was not executed
	out   []byte
	notes caveats
	// usable is set if out is meant for the destination.
	usable bool
	// err says why the file is not up to date. The later steps of an update set it too.
	err error
}

// render renders all files from one snapshot and one revision of the keys. It includes those that
// are not due, because their watches may not have reported a change yet.
func (g *group) render(ctx context.Context, due []*worker) []*draft {
	drafts := make([]*draft, len(g.workers))
	for i, w := range g.workers {
		drafts[i] = &draft{w: w, due: slices.Contains(due, w)}
	}

	renderAt := func(rev int64) {
		// Before taking the snapshot, make a change to any service wake the workers, so that no
		// change is missed.
		for _, w := range g.workers {
			if w.parsed != nil {
				w.services.Store(nil)
			}
		}
		snap := g.cfg.Catalog.Snapshot()
		var running sync.WaitGroup
		for _, d := range drafts {
			running.Go(func() { d.render(ctx, snap, rev, len(drafts) > 1) })
		}
		running.Wait()
	}
	renderAt(0)
	if rev, same := commonRevision(drafts); !same {
		renderAt(rev)
	}

	for _, d := range drafts {
		d.due = d.due || d.w.due.Load()
		d.old, _ = os.Lstat(d.w.Dest) // nil if there is no file
		d.differs = d.usable && !d.w.holds(d.out)
		if len(drafts) > 1 && d.observe() && !d.due && !d.w.debouncing.Load() {
			d.w.notify() // reading the keys again may have preempted their watch
		}
	}
	return drafts
}

// render reads keys at rev, unless that is 0.
func (d *draft) render(ctx context.Context, snap *catalog.Snapshot, rev int64, shared bool) {
	w := d.w
	if w.parsed == nil {
		return
	}
	if rev != 0 && w.keys.rev != rev {
		w.keys.reset()
	}
	w.keys.pinned = rev
	d.rendering = w.render(ctx, snap)
	if shared {
		w.readEarlierKeys(ctx, d.err != nil)
	}
}

// commonRevision returns the latest revision at which a draft has read keys, and whether all drafts
// were rendered from the same data.
func commonRevision(drafts []*draft) (rev int64, same bool) {
	var snap *catalog.Snapshot
	same = true
	for _, d := range drafts {
		if read := d.w.keys.rev; read != 0 {
			same, rev = same && (rev == 0 || rev == read), max(rev, read)
		}
		if d.pass != nil {
			snap = cmp.Or(snap, d.pass.snap)
			same = same && snap == d.pass.snap
		}
	}
	return rev, same
}

// prepare decides what the command is to judge, and ends an offer that no rendering replaces.
func (d *draft) prepare(ctx context.Context) {
	w := d.w
	if !d.ready && d.err == nil && d.wasRejected() {
		d.err = w.state.Rejected.problem()
	}
	// A new rendering is better than the committed file, whose other inputs may be outdated.
	if !d.ready && w.settings.trial == nil && ctx.Err() == nil {
		d.err = cmp.Or(w.restore(ctx), d.err)
	}

	switch {
	case d.ready:
		d.content, d.awaitsVerdict = d.out, d.differs || w.state.ReloadDue
	case w.state.ReloadDue && w.canReturn():
		content, err := os.ReadFile(w.Dest)
		d.content, d.awaitsVerdict = content, err == nil
	}
}

// held reports whether the file has returned to its accepted content, and the command has not
// succeeded since.
func (d *draft) held() bool {
	a := d.w.state.Accepted
	return a != nil && d.differs && !d.w.holds(d.out) && d.w.holds(a.Data)
}

func (d *draft) needsCommand() bool {
	w := d.w
	return d.due && !d.cutOff && (d.awaitsVerdict || w.state.ReloadDue || w.settings.restored)
}

// finish records what has become of the draft. The argument failed is the error of the command's
// last run. It reports whether the file has refused an offer.
func (d *draft) finish(ctx context.Context, failed error) (refused bool) {
	w := d.w
	if d.ready {
		w.noteOwner(d.old)
		if d.err == nil && (!d.differs || w.holds(d.out)) {
			w.adopt(d)
		}
		if w.settings.trial == nil && d.err == nil && ctx.Err() == nil {
			w.dropCommitted()
		}
		w.state.save()
	}

	if !w.state.ReloadDue || d.cutOff {
		failed = nil
	}
	if t := w.settings.trial; t != nil && d.ready {
		return w.finishOffer(ctx, t, d.err, failed)
	}
	if failed != nil && !errors.Is(d.err, errRejected) {
		outcome := errCommand
		if d.err == nil && d.held() {
			outcome = errHeld
		}
		d.due, d.err = true, fmt.Errorf("%w: %w", outcome, failed)
	}
	return false
}
