package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/base/retry"
)

// A maintainer takes bases, verifies and prunes, one task at a time, beside the uploads of the log.
type maintainer struct {
	*worker
	schedule schedule

	listing  *archive.Catalog
	listedAt progress  // the worker's state just before the listing
	relist   time.Time // when the next listing is due
	compared uint64    // the index up to which other writers' segments were checked
	staleKey bool      // the newest base needs a key that the runner lacks
	hadBase  bool      // the last listing had a base
	lost     bool      // the last listing lacked objects that the end of the timeline needs

	leftChecked bool // the timeline that forked was checked for conflicts
}

// maintain runs the worker's maintainer until ctx ends.
func (w *worker) maintain(ctx context.Context) {
	m := &maintainer{worker: w}
	// A timeline's first segment comes before its first base, so that it can be resumed.
	for w.await(ctx, func(p *progress) bool { return p.uploaded > 0 }) {
		if !m.step(ctx) && !retry.Sleep(ctx, pollInterval) || ctx.Err() != nil {
			return
		}
	}
}

// step does the next task, and reports whether there was one.
func (m *maintainer) step(ctx context.Context) bool {
	p := m.snapshot()
	if p.timeline != m.listedAt.timeline {
		*m = maintainer{worker: m.worker, schedule: newSchedule(time.Now(), &m.cfg), listedAt: p}
	}
	if !time.Now().Before(m.relist) {
		m.list(ctx)
	}
	if p = m.snapshot(); m.listing == nil || p.isForked() {
		return false
	}
	t := m.schedule.next(time.Now(), m.facts())
	var err error
	switch t {
	case noTask:
		if m.isFailing(opBase) && !m.schedule.needsBase(time.Now(), m.facts()) {
			m.note(ctx, opBase, nil) // another runner has taken it
		}
		return false
	case baseTask:
		err = m.takeBase(ctx)
		m.note(ctx, opBase, err)
	case verifyTask:
		err = m.verify(ctx)
		m.note(ctx, opVerify, err)
	case pruneTask:
		err = m.prune(ctx)
		m.note(ctx, opPrune, err)
	}
	m.schedule.finish(time.Now(), t, err == nil)
	return true
}

// list refreshes the listing. After a failure there is none, so that no task acts on an old one.
func (m *maintainer) list(ctx context.Context) {
	p := m.snapshot()
	m.listing, m.relist = nil, time.Now().Add(reviewInterval/5)
	c, err := m.catalog(ctx)
	if err != nil || p.timeline != m.listedAt.timeline {
		return
	}
	objects := len(c.Unknown)
	for _, t := range c.Timelines {
		objects += len(t.Segments)
	}
	m.listing, m.listedAt, m.relist = c, p, time.Now().Add(listingInterval(objects))
	m.known.Lock()
	if intervals := c.Intervals(); len(intervals) > 0 && m.known.firstBackup.IsZero() {
		m.known.firstBackup = time.Unix(0, intervals[0].From.Time)
	}
	m.known.losses.count(c)
	m.known.Unlock()

	t := c.Timeline(p.timeline)
	lost := hasLostObjects(t, p.uploaded) || m.hadBase && len(t.Bases) == 0
	if lost && !m.lost {
		m.log.Warn("the archive has lost objects; taking a new base", "timeline", p.timeline)
		if t == nil || len(t.Missing) == 0 {
			m.noteLoss("the newest base or segments are missing from " + p.timeline)
		}
	}
	m.lost, m.hadBase = lost, t != nil && len(t.Bases) > 0
	unusable := m.facts().unusable
	m.update(func(p *progress) { p.unusable = unusable })
	m.checkForOthers(ctx, c)
}

// hasLostObjects reports whether a timeline that was uploaded up to the given index lacks objects
// that a restore of that index needs. The lack of a first base is no loss.
func hasLostObjects(t *archive.Timeline, uploaded uint64) bool {
	if t == nil {
		return true
	}
	base, hasBase := t.NewestBase()
	tip, _ := t.Tip()
	return hasBase && t.NeedsBase() || max(base.Index, tip.Last) < uploaded
}

func (m *maintainer) facts() facts {
	p := m.snapshot()
	f := facts{unusable: true, changed: p.buffer.changed}
	t := m.listing.Timeline(m.listedAt.timeline)
	if t == nil {
		return f
	}
	f.base, _ = t.NewestBase()
	f.logSize = t.LogSince(f.base.Index) + p.bytes - m.listedAt.bytes

	m.known.Lock()
	defer m.known.Unlock()
	f.rekeyed = m.known.rekeyed
	f.otherKeys = m.staleKey || f.base.Encrypted == m.cfg.Unencrypted || m.known.recipients != "" && m.known.recipients != m.cfg.recipientsDigest()
	f.unusable = t.NeedsBase() || hasLostObjects(t, m.listedAt.uploaded) || f.otherKeys
	f.verifications = slices.DeleteFunc(slices.Clone(m.known.verifications), func(v archive.Verification) bool { return v.Timeline != t.Name })
	return f
}

// takeBase stores a base of the member that the reader follows.
func (m *maintainer) takeBase(ctx context.Context) error {
	began, p := time.Now(), m.snapshot()
	if p.endpoint == "" || p.timeline != m.listedAt.timeline {
		return errors.New("no member is being followed")
	}
	base, err := m.vault.SpoolBase(m.cfg.TempDir, p.timeline, func(w io.Writer) (archive.Position, error) { return m.fetchBase(ctx, &p, w) })
	if err != nil {
		return err
	}
	defer func() { _ = base.Close() }() // the file is only a copy
	// A base that is ahead of the stored log would look like a gap.
	m.update(func(now *progress) {
		if now.timeline == p.timeline {
			now.buffer.flush(base.Index)
		}
	})
	flushing, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	m.await(flushing, func(p *progress) bool {
		return p.uploaded >= base.Index || p.buffer.last >= base.Index && p.isDrained()
	})
	// A replay would apply the copy's segments to this base.
	m.checkTip(ctx, p.buffer.anchor)
	if m.snapshot().forked == p.timeline {
		return errForked
	}
	if err := m.vault.PutBase(ctx, base); err != nil {
		return err
	}
	m.metrics.uploaded("base", base.Size)
	m.log.Info("took a base", "name", base.Name(), "revision", base.Revision, "bytes", base.Size, "duration", time.Since(began).Round(time.Millisecond))
	f := m.facts()
	m.known.Lock()
	// On a new timeline, only the recorded digest shows a change.
	if f.otherKeys && f.base.Index > 0 || m.known.recipients != "" && m.known.recipients != m.cfg.recipientsDigest() {
		m.known.rekeyed = time.Now()
	}
	m.known.recipients, m.staleKey = m.cfg.recipientsDigest(), false
	m.known.Unlock()
	m.list(ctx)
	if m.listing != nil && m.facts().unusable {
		return fmt.Errorf("the timeline cannot be restored from %s, which was just stored: check that nothing else deletes objects", base.Name())
	}
	return nil
}

// fetchBase writes a member's snapshot to w. The guard proves that it belongs to the timeline.
func (m *maintainer) fetchBase(ctx context.Context, p *progress, w io.Writer) (archive.Position, error) {
	conn, err := m.client.ConnTo(p.endpoint)
	if err != nil {
		return archive.Position{}, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	limit := 10 * silenceLimit
	watchdog := time.AfterFunc(limit, func() { cancel(errSilent) })
	defer watchdog.Stop()
	info, err := source.Base(ctx, conn, p.buffer.anchor, writerFunc(func(b []byte) (int, error) {
		watchdog.Reset(limit)
		return w.Write(b)
	}))
	switch {
	case err != nil && ctx.Err() != nil:
		err = context.Cause(ctx)
	case err == nil && info.History != p.history:
		err = errRestored
	}
	if err != nil {
		return archive.Position{}, fmt.Errorf("%s: %w", p.endpoint, err)
	}
	return archive.Position{Index: info.Index, Revision: info.Revision, Time: info.MaxTime}, nil
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// verify replays what is new in the timeline. Damage is a result, not an error of the attempt.
func (m *maintainer) verify(ctx context.Context) error {
	began, options := time.Now(), replay.VerifyOptions{Timeline: m.listedAt.timeline, OnlyNew: true}
	report, err := replay.Verify(ctx, m.vault, options)
	if errors.Is(err, vault.ErrKey) {
		m.log.Warn("older objects need another key, so only the newest base and its log are verified", "error", err)
		options.OnlyNewest = true
		report, err = replay.Verify(ctx, m.vault, options)
		// A base helps only if it is another process's, whose recipients may have been different.
		m.staleKey = errors.Is(err, vault.ErrKey) && m.schedule.tasks[baseTask].done.IsZero()
	}
	switch {
	case errors.Is(err, replay.ErrFailed):
		m.log.Error("the archive is damaged; 'muster backup verify' lists all problems", "error", err)
		m.relist = time.Time{}
	case err != nil:
		return err
	default:
		m.log.Info("verified the archive", "timeline", options.Timeline, "bases", report.Bases, "segments", report.Segments, "duration", time.Since(began).Round(time.Millisecond))
	}
	_ = m.review(ctx) // it notes its own failure
	return report.MarkErr
}

// prune deletes the chains that have expired.
func (m *maintainer) prune(ctx context.Context) error {
	expire := func() archive.Pruning {
		p := m.snapshot()
		return m.listing.Expire(m.listedAt.timeline, p.buffer.agreedTime(time.Now()), m.cfg.Retain)
	}
	if len(expire().Delete) == 0 {
		return nil
	}
	// The last verified chain may have changed since the listing.
	m.list(ctx)
	if m.listing == nil {
		return errors.New("the archive cannot be listed")
	}
	if m.isFailing(opResults) {
		return errors.New("the last verified chain, which must be kept, is unknown")
	}
	deleted, err := m.vault.Prune(ctx, expire())
	if deleted > 0 {
		m.log.Info("deleted expired objects", "count", deleted)
		m.relist = time.Time{}
	}
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w; the backup continues, but the archive grows: allow deletes, or set --retain 0", err)
	}
	return err
}
