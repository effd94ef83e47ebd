package backup

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/identity/historyid"
)

var (
	errNoHistory = errors.New(
		"no member has reported the cluster's history ID: check that the members are reachable and have a leader",
	)
	errRestored = errors.New("the cluster was restored or replaced")
)

// A reader follows the members' log into the worker's buffer.
type reader struct {
	*worker
	avoid    string    // the endpoint that failed last
	timeouts int       // consecutive timeouts, each of which makes the next one longer
	doubted  time.Time // since when some, but not all, members have been unable to continue
	deferred time.Time // since when a new timeline has been left to the lock's holder
}

// read runs the worker's reader until ctx ends.
func (w *worker) read(ctx context.Context) {
	r := &reader{worker: w}
	for backoff := newBackoff(); ; {
		f, err := r.connect(ctx)
		if f != nil {
			r.doubted, r.deferred = time.Time{}, time.Time{}
			began := time.Now()
			if r.avoid != "" && r.throttle.allows(began, "follow "+f.endpoint) {
				r.log.Info("reading the log again", "endpoint", f.endpoint)
			}
			w.update(func(p *progress) { p.endpoint = f.endpoint })
			err = r.consume(ctx, f)
			f.close()
			w.update(func(p *progress) { p.endpoint = ""; p.buffer.interrupt() })
			r.avoid, err = f.endpoint, fmt.Errorf("%s: %w", f.endpoint, err)
			if time.Since(began) > silenceLimit {
				backoff.Reset()
			}
		}
		if errors.Is(err, errSilent) {
			r.timeouts++
		}
		if err != nil {
			w.note(ctx, opRead, err)
		}
		if !backoff.Wait(ctx) {
			return
		}
	}
}

// timeout returns how long a member may be silent. It grows while all members are too slow.
func (r *reader) timeout() time.Duration { return silenceLimit << min(r.timeouts/2, 2) }

// connect returns a feed that continues the buffer, and changes the timeline if necessary. It
// returns neither a feed nor an error if the storage has failed, which has then been noted, if
// the runner is ending, or if another runner should start the timeline.
func (r *reader) connect(ctx context.Context) (*feed, error) {
	history := r.history()
	if !history.Known() {
		return nil, errNoHistory
	}
	var cause error // why the last timeline cannot be continued
	switch p := r.snapshot(); {
	case p.timeline == "" || p.buffer.anchor.Index == 0:
	case p.history != history:
		cause = errRestored
	case p.isForked():
		cause = errForked
	default:
		f, over, err := r.continueAt(ctx, p.buffer.anchor, history)
		if !over {
			return f, err
		}
		cause = err
	}

	// Waiting for the storage keeps an outage from starting one timeline after another.
	if !r.await(ctx, (*progress).isDrained) {
		return nil, ctx.Err()
	}
	catalog, err := r.catalog(ctx)
	if err != nil {
		r.deferred = time.Time{}
		return nil, nil //nolint:nilerr // see above
	}
	if !r.mayWrite(catalog) {
		return nil, nil
	}
	r.warnOfPlaintext(catalog)
	forked := catalog.Timeline(r.snapshot().forked)
	for _, t := range catalog.Resumable(history) {
		// Another runner of this cluster may have started a timeline since the fork.
		if forked != nil && (t == forked || t.Start.Before(forked.Start)) {
			continue
		}
		tip, _ := t.Tip()
		f, over, err := r.continueAt(ctx, tip.Anchor(), history)
		if f != nil {
			r.log.Info("resuming a timeline", "timeline", t.Name, "index", tip.Last, "endpoint", f.endpoint)
			r.begin(t.Name, history, tip)
		}
		if !over {
			return f, err
		}
		cause = err
		if errors.Is(err, source.ErrReleased) {
			break // so are the tips of the remaining timelines
		}
	}
	// Two new timelines would overlap, and a restore would have to be told which one to use.
	if r.standingIn.Load() {
		if r.deferred.IsZero() {
			r.deferred = time.Now()
		}
		if time.Since(r.deferred) < patience {
			return nil, nil
		}
	}
	return r.startTimeline(ctx, catalog, history, cause)
}

// continueAt returns a feed of the entries after an anchor. If there is none, over reports whether
// it is pointless to try again.
func (r *reader) continueAt(ctx context.Context, anchor archive.Anchor, history historyid.ID) (_ *feed, over bool, _ error) {
	v, a := r.survey(ctx, anchor, history, r.timeout(), r.avoid)
	switch v {
	case resume:
		return a.feed, false, nil
	case undecided:
		r.doubted = time.Time{}
		if len(r.client.Endpoints()) == 1 && !isRefused(a.err) && !a.history.Known() && !errors.Is(a.err, errOtherCluster) {
			a.err = fmt.Errorf("%w; if the member was removed, list the current members in --endpoints", a.err)
		}
	case doubtful:
		if r.doubted.IsZero() {
			r.doubted = time.Now()
		}
		over = time.Since(r.doubted) >= patience
	case ended:
		over = true
	}
	return nil, over, fmt.Errorf("%s: %w", a.endpoint, a.err)
}

func (r *reader) startTimeline(ctx context.Context, catalog *archive.Catalog, history historyid.ID, cause error) (*feed, error) {
	v, a := r.survey(ctx, archive.Anchor{}, history, r.timeout(), r.avoid)
	if v != resume {
		return nil, fmt.Errorf("%s: %w", a.endpoint, a.err)
	}
	if a.history != history { // a restored member gets its ID after its first election
		a.feed.close()
		return nil, errNoHistory
	}
	if !a.hasLeader && cause != nil && !errors.Is(cause, errRestored) && !errors.Is(cause, errForked) {
		// The members that are missing may be able to continue the old timeline.
		a.feed.close()
		return nil, fmt.Errorf("%s: %w", a.endpoint, errNoLeader)
	}
	name := archive.TimelineName(time.Now(), history, rand.Uint32())
	r.metrics.timelines.Inc()
	if intervals := catalog.Intervals(); len(intervals) == 0 {
		r.log.Info("starting a timeline", "timeline", name, "endpoint", a.endpoint)
	} else {
		var end int64
		for _, i := range intervals {
			end = max(end, i.To.Time)
		}
		if cause == nil {
			cause = errRestored
		}
		r.log.Warn("starting a new timeline; the archive has a gap until its first base",
			"timeline", name, "endpoint", a.endpoint, "gap_from", moment.Format(time.Unix(0, end)), "cause", cause)
	}
	r.begin(name, history, archive.Segment{})
	return a.feed, nil
}

// begin makes the drained worker continue a timeline after its tip.
func (r *reader) begin(timeline string, history historyid.ID, tip archive.Segment) {
	r.update(func(p *progress) {
		p.timeline, p.history, p.uploaded = timeline, history, tip.Last
		p.buffer = newBuffer(tip, p.buffer.current)
	})
}

// warnOfPlaintext logs if the runner is about to add plaintext to an encrypted archive.
func (r *reader) warnOfPlaintext(catalog *archive.Catalog) {
	if n := len(catalog.Timelines); r.cfg.Unencrypted && n > 0 {
		if tip, _ := catalog.Timelines[n-1].Tip(); tip.Encrypted && r.throttle.allows(time.Now(), "plaintext") {
			r.log.Warn("the archive was encrypted until now, but --unencrypted is set: new objects are stored as plaintext", "destination", r.vault.String())
		}
	}
}

// consume buffers the feed's entries until it breaks or its member should be left.
func (r *reader) consume(ctx context.Context, f *feed) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	revisions := make(chan int64)
	wg.Go(func() { r.watchOthers(ctx, f, revisions) })

	var v vigil
	for received := 0; ; {
		p, changed := r.watch()
		if p.isForked() {
			return errForked
		}
		batches := f.batches
		if p.buffer.isFull() {
			batches = nil // until the uploader takes the segment, the member's log is the buffer
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case revision := <-revisions:
			if batches != nil {
				v.compare(time.Now(), revision)
			}
		case b, ok := <-batches:
			if !ok {
				return f.err
			}
			if b.History != p.history {
				return errRestored
			}
			now := time.Now()
			r.update(func(p *progress) {
				if received == 0 && p.bytes == 0 && !p.uploading {
					// The backlog has waited for another runner, so all of it is due.
					p.buffer.flushAt = max(p.buffer.flushAt, b.Applied)
				}
				p.buffer.add(now, b)
			})
			if received++; received > 1 {
				r.timeouts = 0
			}
			if b.HasLeader {
				r.note(ctx, opRead, nil)
			}
			v.observe(now, b)
			if err := v.fault(now); err != nil {
				return err
			}
		}
	}
}
