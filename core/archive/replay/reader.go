package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/blob"
)

// ErrNewer means that a later release of Muster wrote a base or a command.
var ErrNewer = errors.New("a newer release wrote this backup: use that release or a later one")

// A Progress reports how far an operation has come.
type Progress struct {
	Done, Total int64 // stored bytes
	// Note, if not empty, is something that the user must be told, such as a damaged base that was
	// avoided.
	Note string
	// Finished is set in the last report, whether or not the operation succeeded.
	Finished bool
}

// Prefetching hides the storage's latency. The limits apply to segments as they are stored. At most
// three more are held in decoded form: one being decoded, one being applied, and the one before it.
const (
	prefetchCount = 64
	prefetchBytes = 64 << 20
)

// A reader downloads the objects of one operation and reports the progress.
type reader struct {
	vault       *vault.Vault
	progress    func(Progress) // may be nil
	done, total int64
	// catalog, if not nil, is the listing that the operation works from. See checkPruned.
	catalog *archive.Catalog
}

// errPruned means that the operation must start again from the reader's new catalog.
var errPruned = errors.New("backups expired while they were being read")

// checkPruned replaces the error for an absent object with errPruned, if a new listing shows a prune.
func (r *reader) checkPruned(ctx context.Context, err error) error {
	if r.catalog == nil || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	now, listErr := r.vault.Catalog(ctx)
	if listErr != nil {
		return listErr
	} else if !prunedSince(r.catalog, now) {
		return err
	}
	r.catalog = now
	return errPruned
}

func (r *reader) report(p Progress) {
	if r.progress != nil {
		p.Done, p.Total = min(r.done, r.total), r.total
		r.progress(p)
	}
}

func (r *reader) notef(format string, args ...any) {
	r.report(Progress{Note: fmt.Sprintf(format, args...)})
}

// list returns the archive's catalog, and warns of what a replay of the selected timelines ignores.
func (r *reader) list(ctx context.Context, timeline string) (*archive.Catalog, error) {
	c, err := r.vault.Catalog(ctx)
	if err != nil {
		return nil, err
	}
	if warning := r.vault.Warning(); warning != nil {
		r.notef("%v", warning)
	}
	const limit = 10
	for _, link := range c.BadLinks[:min(len(c.BadLinks), limit)] {
		r.notef("%s", link.Warning())
	}
	strays := c.Strays(timeline)
	for _, name := range strays[:min(len(strays), limit)] {
		r.notef("ignored %q, whose name is unknown; if it was renamed, give it its old name back", name)
	}
	if len(strays) > limit {
		r.notef("ignored %d more with unknown names among the bases and segments", len(strays)-limit)
	}
	return c, nil
}

func (r *reader) finish() { r.report(Progress{Finished: true}) }

// isDamage reports whether err is a fault of the archive's contents, as opposed to one of the
// storage, the key or this release.
func isDamage(err error) bool {
	return !errors.Is(err, vault.ErrKey) && (errors.Is(err, archive.ErrDamaged) || errors.Is(err, archive.ErrMissing) ||
		errors.Is(err, archive.ErrConflict) || errors.Is(err, ErrMismatch) || errors.Is(err, fs.ErrNotExist))
}

// isUnusable reports whether err concerns one object, so that other objects may still be read.
func isUnusable(err error) bool { return isDamage(err) || errors.Is(err, vault.ErrKey) }

// persist calls download until it succeeds or fails for good. Among thousands of requests to a
// storage service, a few are likely to fail.
func persist(ctx context.Context, download func() error) error {
	const attempts = 4
	backoff := retry.Jittered(100*time.Millisecond, time.Second)
	for i := 1; ; i++ {
		err := download()
		if err == nil || i == attempts || isUnusable(err) || blob.IsPermanent(err) || !backoff.Wait(ctx) {
			return err
		}
	}
}

// loadBase returns the state in a base.
func (r *reader) loadBase(ctx context.Context, b archive.Base) (*machine.Machine, error) {
	start := r.done
	defer func() { r.done = start + b.Size }()
	var file *memoryFile
	err := persist(ctx, func() error {
		file = &memoryFile{ctx: ctx}
		return r.vault.ReadBase(ctx, b, file, func(n int64) {
			r.done = start + n
			r.report(Progress{})
		})
	})
	if err != nil {
		return nil, r.checkPruned(ctx, err)
	}
	m, err := file.restore()
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case errors.Is(err, machine.ErrNewerCheckpoint):
		return nil, fmt.Errorf("%s: %w", b.Name(), ErrNewer)
	case err != nil: // not quoted, because it may hold keys or the names of users
		return nil, fmt.Errorf("%s: %w: it is not a complete snapshot", b.Name(), archive.ErrDamaged)
	}
	return m, nil
}

// A memoryFile holds a snapshot. It grows in blocks, so that it is never copied.
type memoryFile struct {
	ctx    context.Context //nolint:containedctx // it interrupts machine.Restore
	blocks [][]byte
	size   int64
}

const blockSize = 256 << 10

func (f *memoryFile) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		if f.size%blockSize == 0 {
			f.blocks = append(f.blocks, make([]byte, blockSize))
		}
		n := copy(f.blocks[len(f.blocks)-1][f.size%blockSize:], rest)
		f.size, rest = f.size+int64(n), rest[n:]
	}
	return len(p), nil
}

func (f *memoryFile) ReadAt(p []byte, at int64) (n int, _ error) {
	for n < len(p) {
		if at < 0 || at >= f.size {
			return n, io.EOF
		}
		block := f.blocks[at/blockSize][at%blockSize:]
		copied := copy(p[n:], block[:min(int64(len(block)), f.size-at)])
		n, at = n+copied, at+int64(copied)
	}
	return n, f.ctx.Err()
}

func (f *memoryFile) restore() (*machine.Machine, error) {
	src, err := checkpoint.NewReader(f, f.size)
	if err != nil {
		return nil, err
	}
	if !src.HasDigest() {
		return nil, checkpoint.ErrCorrupt
	}
	if err := src.Verify(); err != nil {
		return nil, err
	}
	return machine.Restore(machine.Config{}, src)
}

// A part is what one segment adds to the log.
type part struct {
	archive.Segment
	// entries are those that no earlier part held. They follow the earlier ones unless the segments
	// in between are absent or unusable.
	entries []archive.Entry
	err     error
}

// readLog yields a part for each of the segments, which are in the order of a timeline.
func (r *reader) readLog(ctx context.Context, segments []archive.Segment) iter.Seq[part] {
	return func(yield func(part) bool) {
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		decoded := r.prefetch(ctx, &wg, segments)
		var joiner *archive.Joiner
		var last uint64
		for _, s := range segments {
			p, ok := <-decoded
			if !ok {
				yield(part{Segment: s, err: ctx.Err()})
				return
			}
			if p.err = r.checkPruned(ctx, p.err); p.err == nil {
				if joiner == nil || p.First > last+1 {
					joiner = archive.NewJoiner(p.First - 1)
				}
				if p.entries, p.err = joiner.Add(p.Segment, p.entries); p.err == nil {
					last = max(last, p.Last)
				}
			}
			if !yield(p) {
				return
			}
			r.done += s.Size
			r.report(Progress{})
		}
	}
}

// prefetch downloads segments in parallel and decodes them in order. It closes the channel early
// only if ctx is done.
func (r *reader) prefetch(ctx context.Context, wg *sync.WaitGroup, segments []archive.Segment) <-chan part {
	type download struct {
		archive.Segment
		done   chan struct{}
		sealed *vault.SealedSegment
		err    error
	}
	memory := semaphore.NewWeighted(prefetchBytes)
	weight := func(s archive.Segment) int64 { return min(max(s.Size, prefetchBytes/prefetchCount), prefetchBytes) }
	downloads, decoded := make(chan *download, prefetchCount), make(chan part)
	wg.Go(func() {
		defer close(downloads)
		for _, s := range segments {
			if memory.Acquire(ctx, weight(s)) != nil {
				return
			}
			d := &download{Segment: s, done: make(chan struct{})}
			downloads <- d // has room, because of the minimum weight
			wg.Go(func() {
				defer close(d.done)
				d.err = persist(ctx, func() (err error) {
					d.sealed, err = r.vault.FetchSegment(ctx, s)
					return err
				})
			})
		}
	})
	wg.Go(func() {
		defer close(decoded)
		for d := range downloads {
			<-d.done
			p := part{Segment: d.Segment, err: d.err}
			if p.err == nil {
				p.entries, p.err = r.vault.OpenSegment(ctx, d.sealed)
			}
			memory.Release(weight(d.Segment))
			select {
			case decoded <- p:
			case <-ctx.Done():
				return
			}
		}
	})
	return decoded
}

// segmentsBetween returns the segments of t that hold an entry whose index is above after and at
// most through, and their size.
func segmentsBetween(t *archive.Timeline, after, through uint64) (list []archive.Segment, size int64) {
	for _, s := range t.Segments {
		if s.Last > after && s.First <= through {
			list, size = append(list, s), size+s.Size
		}
	}
	return list, size
}
