package backup

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// A worker writes the archive. It holds at most two segments in memory: the one in its buffer, and
// the one that is being uploaded.
type worker struct {
	*site
	began                                       time.Time
	stopReading, stopMaintaining, stopUploading context.CancelFunc
	reader, others                              sync.WaitGroup

	state struct {
		sync.Mutex
		progress
		changed chan struct{} // closed and replaced by update
	}
}

// progress is the state that a worker's goroutines share.
type progress struct {
	timeline string // empty until one is chosen
	history  historyid.ID
	endpoint string // of the member that is being followed, if any
	buffer   buffer

	uploading bool
	before    time.Time // see cut.before; valid while uploading
	uploaded  uint64    // the index up to which the timeline is stored
	bytes     int64     // of all segments that this worker has uploaded

	unusable bool   // see facts.unusable
	forked   string // a timeline that another cluster also writes
}

// isDrained reports whether all that can be uploaded has been.
func (p *progress) isDrained() bool { return p.buffer.ready == 0 && !p.uploading }

func (s *site) startWorker(ctx context.Context) {
	w := &worker{site: s, began: time.Now()}
	s.known.Lock()
	s.known.losses.counted = false // another runner may have listed the archive since
	s.known.Unlock()
	w.state.changed, w.state.buffer.current = make(chan struct{}), w.began
	start := func(wg *sync.WaitGroup, run func(context.Context)) context.CancelFunc {
		ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
		wg.Go(func() { run(ctx) })
		return cancel
	}
	w.stopReading = start(&w.reader, w.read)
	w.stopMaintaining = start(&w.others, w.maintain)
	w.stopUploading = start(&w.others, w.upload)
	s.worker.Store(w)
	s.metrics.active.Set(1)
}

// stopWorker stops the worker, if there is one. It first uploads the log up to now, unless the
// cause of ctx says that the archive cannot take it.
func (s *site) stopWorker(ctx context.Context) {
	w := s.worker.Load()
	if w == nil {
		return
	}
	cause := context.Cause(ctx)
	finish := !errors.Is(cause, errReplaced) && !errors.As(cause, new(fatalError))
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownLimit)
	defer cancel()
	w.stopMaintaining()
	if finish {
		w.catchUp(ctx)
	}
	w.stopReading()
	w.reader.Wait()
	if finish && !w.await(ctx, (*progress).isDrained) {
		s.log.Warn("stopping before the last changes were uploaded; the next runner reads them from the members' logs")
	}
	w.stopUploading()
	w.others.Wait()
	s.worker.Store(nil)
	s.metrics.active.Set(0)
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.faults)
	clear(s.logged)
}

// catchUp waits briefly until the reader has all that its member has committed.
func (w *worker) catchUp(ctx context.Context) {
	endpoint := w.snapshot().endpoint
	if endpoint == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	if status, err := w.client.Status(ctx, endpoint); err == nil {
		w.await(ctx, func(p *progress) bool { return p.endpoint == "" || p.buffer.last >= status.RaftIndex })
	}
}

// update changes the shared state, and wakes the goroutines that wait for it.
func (w *worker) update(change func(*progress)) {
	w.state.Lock()
	defer w.state.Unlock()
	change(&w.state.progress)
	close(w.state.changed)
	w.state.changed = make(chan struct{})
}

// watch returns a copy of the shared state, and a channel that is closed at its next change.
func (w *worker) watch() (progress, <-chan struct{}) {
	w.state.Lock()
	defer w.state.Unlock()
	p := w.state.progress
	p.buffer.entries = nil // they are not part of the copy
	return p, w.state.changed
}

func (w *worker) snapshot() progress {
	p, _ := w.watch()
	return p
}

// await waits until the condition holds, and reports whether it did before ctx ended.
func (w *worker) await(ctx context.Context, condition func(*progress) bool) bool {
	for {
		p, changed := w.watch()
		if condition(&p) {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

func (w *worker) standing() standing {
	p := w.snapshot()
	if p.uploading {
		return standing{p.before, p.unusable}
	}
	return standing{p.buffer.archived(), p.unusable}
}

// lag returns the age of the oldest change that may not be in the archive.
func (w *worker) lag(now time.Time) time.Duration {
	p, lag := w.snapshot(), now.Sub(w.standing().archived)
	if !p.uploading && p.buffer.opened.IsZero() && lag < silenceLimit {
		return 0 // it is only the time since the last heartbeat
	}
	return max(lag, 0)
}

// upload stores each segment when it is due, in order, until ctx ends.
func (w *worker) upload(ctx context.Context) {
	review := time.NewTicker(reviewInterval)
	defer review.Stop()
	for {
		p, changed := w.watch()
		var due <-chan time.Time
		if deadline, ok := p.buffer.deadline(w.cfg.Interval); ok {
			due = time.After(time.Until(deadline))
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-review.C:
			w.checkTip(ctx, p.buffer.anchor)
		case <-due:
			if !w.uploadSegment(ctx) {
				return
			}
		}
	}
}

// uploadSegment closes the segment and stores it, or drops it if the timeline has forked. It
// reports whether it did before ctx ended.
func (w *worker) uploadSegment(ctx context.Context) bool {
	var c cut
	var timeline string
	w.update(func(p *progress) {
		c, timeline = p.buffer.take(), p.timeline
		p.uploading, p.before = true, c.before
	})
	var segment *vault.SealedSegment
	for backoff := newBackoff(); ; {
		var err error
		if segment == nil {
			segment, err = w.vault.SealSegment(timeline, c.entries, c.revision, c.maxTime)
		}
		if err == nil {
			c.entries = nil
			w.checkTip(ctx, segment.Anchor())
			if w.snapshot().forked == timeline {
				w.update(func(p *progress) { p.uploading = false })
				return true // the base of the next timeline holds the changes
			}
			err = w.vault.PutSegment(ctx, segment)
		}
		w.noteStorage(ctx, opUpload, err)
		if err == nil {
			break
		}
		if !backoff.Wait(ctx) {
			return false
		}
	}
	w.written.Store(true)
	w.metrics.uploaded("segment", segment.Size)
	w.log.Debug("uploaded a segment", "name", segment.Name(), "bytes", segment.Size)
	w.update(func(p *progress) { p.uploading, p.uploaded, p.bytes = false, segment.Last, p.bytes+segment.Size })
	return true
}
