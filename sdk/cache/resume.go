package cache

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/sdk"
)

// errMustList means that the file cannot be brought up to date, or that a listing is cheaper.
var errMustList = errors.New("the cache file cannot be resumed")

// sync makes the mirror current. Where possible, it downloads only the differences between the file
// and the store.
func (f *Feed) sync(ctx context.Context) (*binding.Epoch, error) {
	source, isClient := f.cfg.Source.(clientSource)
	r, hasFile := f.mirror.(*recorder)
	if !hasFile {
		return f.list(ctx)
	}
	defer r.discard()
	if isClient && !source.single && !f.mustList {
		epoch, err := f.resume(ctx, source, r)
		if err == nil || ctx.Err() != nil || errors.Is(err, sdk.ErrUnavailable) || errors.Is(err, sdk.ErrTooManyRequests) ||
			errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrPermissionDenied) {
			return epoch, err // a listing would fail too
		}
		f.cfg.Logger.Debug("listing the prefix instead of resuming from the cache file", "prefix", f.cfg.Prefix, "reason", err)
	}
	epoch, err := f.list(ctx)
	f.mustList = err != nil // a failed listing leaves the mirror in the middle of a reset
	return epoch, err
}

// resume is like list, but starts from the file, which holds the mirror's state.
func (f *Feed) resume(ctx context.Context, source clientSource, r *recorder) (*binding.Epoch, error) {
	d := r.disk
	if !f.identity.History.Known() || !d.tryLock() {
		return nil, errMustList
	}
	defer d.unlock()
	d.mu.Lock()
	live := d.mu.live
	d.mu.Unlock()
	if live && d.flush(false) != upToDate || d.copy == nil {
		return nil, errMustList
	}
	start := time.Now()
	// This read also checks the user's permission and the identity of the cluster.
	now, err := source.client.Get(ctx, source.prefix, sdk.WithPrefix(), sdk.WithCountOnly())
	if err != nil {
		return nil, err
	}
	epoch, head := f.binding.Current(), d.copy.Head()
	if epoch.History != head.History || epoch.Conflicts(head.Identity) || now.Header.Revision < max(head.Revision, f.rev()) {
		return nil, errMustList
	}
	diff := differ{source: source, copy: d.copy}
	if err = diff.run(ctx); err == nil && epoch.Replaced() != nil {
		err = errReplaced
	}
	if err == nil {
		err = replay(r.next, d.copy, diff.changes)
	}
	if errors.Is(err, cachefile.ErrUnusable) || errors.Is(err, cachefile.ErrChanged) {
		d.report(err)
	}
	if err != nil {
		return nil, err
	}
	f.setIdentity(epoch.Identity)
	d.addChanges(diff.rev, diff.changes)
	r.next.Commit(diff.rev)
	f.cfg.Logger.Info("resumed from the cache file", "prefix", f.cfg.Prefix, "had_revision", head.Revision, "revision", diff.rev, "changes", len(diff.changes))
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.listed(epoch, diff.rev, start)
	return epoch, nil
}

// replay begins a change that takes m from the state of c to that state plus the changes.
func replay(m Mirror, c *cachefile.Copy, changes []sdk.Event) error {
	if r, ok := m.(cachefile.Resumer); ok {
		r.BeginResume()
		for _, ev := range changes {
			m.Apply(ev)
		}
		return nil
	}
	m.Begin(true)
	return c.Each(changes, func(kv sdk.KV) error {
		m.Apply(sdk.Event{Type: sdk.Put, KV: kv})
		return nil
	})
}
