package checkpoint

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Errors returned by Dir.
var (
	// ErrNone means that there is no checkpoint, or none at the requested index.
	ErrNone = errors.New("no checkpoint")
	// ErrNoSpace means that the disk has no space for another checkpoint.
	ErrNoSpace = errors.New("not enough disk space for a checkpoint")
	// ErrBusy means that a checkpoint at the same index and term is being written.
	ErrBusy = errors.New("checkpoint is being written")
)

const (
	suffix     = ".db" // the extension of etcd snapshots
	tempSuffix = ".tmp"
	// Number of checkpoint files to retain. The older one is a fallback in case the newest is
	// damaged.
	keep = 2
)

// Config configures a Dir. FS and Dir are required.
type Config struct {
	FS     vfs.FS
	Dir    string
	Logger *slog.Logger
	OnSync func(d time.Duration) // called after each sync of a checkpoint file
	Now    func() time.Time      // clock for OnSync; nil means time.Now
}

// Info identifies a checkpoint.
type Info struct {
	Index, Term uint64
	Size        int64
}

func (i Info) name() string { return fmt.Sprintf("%016x-%016x%s", i.Index, i.Term, suffix) }

func parseName(name string) (Info, bool) {
	var i Info
	if n, err := fmt.Sscanf(name, "%016x-%016x"+suffix, &i.Index, &i.Term); n != 2 || err != nil {
		return Info{}, false
	}
	return i, i.name() == name
}

// A Pace function throttles the writing of a checkpoint. It is called each time n more bytes have
// been written and synced, and may block to leave the disk free for WAL syncs. An error aborts the
// write. A nil Pace never blocks.
type Pace func(ctx context.Context, n int) error

// A Dir stores the checkpoints of one member in a dedicated directory.
type Dir struct {
	cfg Config
	mu  struct {
		sync.Mutex
		held    []*storedFile // newest first
		writing map[string]bool
	}
}

// A storedFile is a checkpoint file that has its final name.
type storedFile struct {
	Info
	verified bool // verified, or written, by this process
	damaged  bool
}

// OpenDir opens or creates the directory and removes temporary files left by a crash.
func OpenDir(cfg Config) (*Dir, error) {
	if cfg.FS == nil || cfg.Dir == "" {
		return nil, errors.New("checkpoint: FS and Dir must be set")
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.OnSync == nil {
		cfg.OnSync = func(time.Duration) {}
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	d := &Dir{cfg: cfg}
	d.mu.writing = make(map[string]bool)
	if err := d.load(); err != nil {
		return nil, fmt.Errorf("checkpoint: open %s: %w", cfg.Dir, err)
	}
	return d, nil
}

func (d *Dir) load() error {
	if err := vfs.EnsureDir(d.cfg.FS, d.cfg.Dir); err != nil {
		return err
	}
	names, err := d.cfg.FS.ReadDir(d.cfg.Dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if strings.HasSuffix(name, tempSuffix) {
			if err := d.cfg.FS.Remove(d.path(name)); err != nil {
				return err
			}
			continue
		}
		info, ok := parseName(name)
		if !ok {
			continue
		}
		stat, err := d.cfg.FS.Stat(d.path(name))
		if err != nil {
			return err
		}
		info.Size = stat.Size
		d.mu.held = append(d.mu.held, &storedFile{Info: info})
	}
	slices.SortFunc(d.mu.held, newestFirst)
	// A killed process may have renamed its last checkpoint without syncing the directory. Sync the
	// directory now, because the WAL entries up to that checkpoint are about to be deleted.
	return d.cfg.FS.SyncDir(d.cfg.Dir)
}

func newestFirst(a, b *storedFile) int {
	return cmp.Or(cmp.Compare(b.Index, a.Index), cmp.Compare(b.Term, a.Term))
}

func (d *Dir) path(name string) string { return filepath.Join(d.cfg.Dir, name) }

// List returns the checkpoints, newest first. It omits those known to be damaged.
func (d *Dir) List() []Info {
	d.mu.Lock()
	defer d.mu.Unlock()
	var out []Info
	for _, h := range d.mu.held {
		if !h.damaged {
			out = append(out, h.Info)
		}
	}
	return out
}

// Oldest returns the index of the oldest checkpoint, or 0 if there is none. The log after that
// index must be kept.
func (d *Dir) Oldest() uint64 {
	list := d.List()
	if len(list) == 0 {
		return 0
	}
	return list[len(list)-1].Index
}

// Newest returns the newest intact checkpoint. It logs damaged ones and leaves them in place. It
// returns ErrNone if there is no checkpoint at all, and ErrCorrupt if all are damaged.
func (d *Dir) Newest() (Info, error) {
	var damaged []error
	for _, info := range d.List() {
		err := d.verify(info)
		if err == nil {
			return info, nil
		}
		if errors.Is(err, ErrNone) {
			continue // removed meanwhile
		}
		d.cfg.Logger.Error("checkpoint is damaged; falling back to the previous one", "file", d.path(info.name()), "err", err)
		d.update(info, func(h *storedFile) { h.damaged = true })
		damaged = append(damaged, err)
	}
	if len(damaged) == 0 && !d.anyDamaged() {
		return Info{}, fmt.Errorf("%w in %s", ErrNone, d.cfg.Dir)
	}
	return Info{}, fmt.Errorf("%w: no intact checkpoint is left in %s: %w",
		ErrCorrupt, d.cfg.Dir, cmp.Or(errors.Join(damaged...), errors.New("see the log")))
}

func (d *Dir) anyDamaged() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.ContainsFunc(d.mu.held, func(h *storedFile) bool { return h.damaged })
}

// NeedsSpare reports whether damage has left too few intact checkpoints. If so, the caller should
// write a new checkpoint even if little has changed. Otherwise further damage could leave no usable
// checkpoint.
func (d *Dir) NeedsSpare() bool { return d.anyDamaged() && len(d.List()) < keep }

// update calls the given function on a checkpoint's entry while holding the lock, and reports
// whether the checkpoint still exists.
func (d *Dir) update(info Info, change func(*storedFile)) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, h := range d.mu.held {
		if h.Index == info.Index && h.Term == info.Term {
			change(h)
			return true
		}
	}
	return false
}

// verify checks a file's digest, unless this process has already verified or written it.
func (d *Dir) verify(info Info) error {
	verified := false
	if !d.update(info, func(h *storedFile) { verified = h.verified }) {
		return ErrNone
	}
	if verified {
		return nil
	}
	r, err := d.open(info, true)
	if err != nil {
		return err
	}
	if err := r.Close(); err != nil {
		return err
	}
	d.update(info, func(h *storedFile) { h.verified = true })
	return nil
}

func (d *Dir) open(info Info, verify bool) (*Reader, error) {
	r, err := open(d.cfg.FS, d.path(info.name()), verify)
	if err == nil && !r.HasDigest() {
		err = fmt.Errorf("checkpoint: %w: %s is truncated: it has no digest", ErrCorrupt, d.path(info.name()))
		return nil, errors.Join(err, r.Close())
	}
	return r, err
}

// Open opens the newest checkpoint at an index, verifying it unless this process has done so
// before. It returns ErrNone if there is none.
func (d *Dir) Open(index uint64) (*Reader, error) {
	info, err := d.find(index)
	if err != nil {
		return nil, err
	}
	if err := d.verify(info); err != nil {
		return nil, err
	}
	return d.open(info, false)
}

func (d *Dir) find(index uint64) (Info, error) {
	for _, info := range d.List() {
		if info.Index == index {
			return info, nil
		}
	}
	return Info{}, fmt.Errorf("%w at index %d in %s", ErrNone, index, d.cfg.Dir)
}

// Save writes a checkpoint. It does nothing if one already exists at that index and term, because
// the contents would be equal. It leaves no file behind on error.
func (d *Dir) Save(ctx context.Context, index, term uint64, buckets []Bucket, pace Pace) (Info, error) {
	return d.add(Info{Index: index, Term: term}, func(temp string) (int64, error) {
		plan, err := NewPlan(buckets)
		if err != nil {
			return 0, err
		}
		switch free, err := d.cfg.FS.Free(d.cfg.Dir); {
		case errors.Is(err, errors.ErrUnsupported):
			// The free space is unknown. If the disk is full, the write itself will fail.
		case err != nil:
			return 0, err
		case free < uint64(plan.Size()):
			return 0, fmt.Errorf("%w: %d bytes needed, %d free", ErrNoSpace, plan.Size(), free)
		}
		err = d.writeTemp(ctx, temp, plan.Size(), pace, func(w io.Writer) error {
			_, err := plan.Write(w)
			return err
		})
		return plan.Size(), err
	})
}

// Install stores a checkpoint received from a peer, in the format that Save writes. It verifies the
// digest of the stored file before giving it its final name.
func (d *Dir) Install(ctx context.Context, body io.Reader, index, term uint64) (Info, error) {
	return d.add(Info{Index: index, Term: term}, func(temp string) (size int64, err error) {
		err = d.writeTemp(ctx, temp, 0, nil, func(w io.Writer) error {
			size, err = io.Copy(w, body)
			return err
		})
		if simbug.On(simbug.InstallUnverified) {
			return size, err
		}
		if err != nil {
			return size, err
		}
		r, err := open(d.cfg.FS, d.path(temp), true)
		if err != nil {
			return 0, err
		}
		if !r.HasDigest() {
			err = fmt.Errorf("%w: the received data (%d bytes) is truncated or has no digest", ErrCorrupt, size)
		}
		return size, errors.Join(err, r.Close())
	})
}

// add calls write to fill a temporary file, then renames it to the checkpoint's name.
func (d *Dir) add(info Info, write func(temp string) (size int64, err error)) (Info, error) {
	name := info.name()
	temp := name + tempSuffix
	if done, err := d.reserve(&info); done || err != nil {
		return info, err
	}
	defer func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.mu.writing, name)
	}()
	size, err := write(temp)
	if err == nil {
		err = d.cfg.FS.Rename(d.path(temp), d.path(name))
	}
	if err != nil {
		_ = d.cfg.FS.Remove(d.path(temp)) // on failure, the next OpenDir removes it
		return Info{}, fmt.Errorf("checkpoint at index %d: %w", info.Index, err)
	}
	if err := d.cfg.FS.SyncDir(d.cfg.Dir); err != nil {
		return Info{}, fmt.Errorf("checkpoint at index %d: %w", info.Index, err)
	}
	info.Size = size
	d.mu.Lock()
	// If the new file has replaced a damaged one with the same name, drop the old entry.
	d.mu.held = slices.DeleteFunc(d.mu.held, func(h *storedFile) bool { return h.name() == name })
	d.mu.held = append(d.mu.held, &storedFile{Info: info, verified: true})
	slices.SortFunc(d.mu.held, newestFirst)
	d.mu.Unlock()
	d.prune()
	return info, nil
}

// reserve marks a checkpoint as being written. If the checkpoint already exists, reserve marks
// nothing and returns true.
func (d *Dir) reserve(info *Info) (done bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, h := range d.mu.held {
		if h.name() == info.name() && !h.damaged {
			*info = h.Info
			return true, nil
		}
	}
	if d.mu.writing[info.name()] {
		return false, fmt.Errorf("checkpoint at index %d: %w", info.Index, ErrBusy)
	}
	d.mu.writing[info.name()] = true
	return false, nil
}

// prune removes the checkpoint files that are older than the two newest intact checkpoints. Damaged
// files that are newer are kept for diagnosis.
func (d *Dir) prune() {
	d.mu.Lock()
	var good int
	if simbug.On(simbug.OneCheckpoint) {
		good = 1
	}
	var victims []string
	d.mu.held = slices.DeleteFunc(d.mu.held, func(h *storedFile) bool {
		if good < keep {
			if !h.damaged {
				good++
			}
			return false
		}
		victims = append(victims, h.name())
		return true
	})
	d.mu.Unlock()
	for _, name := range victims {
		if err := d.cfg.FS.Remove(d.path(name)); err != nil {
			d.cfg.Logger.Warn("could not remove an old checkpoint", "file", d.path(name), "err", err)
		}
	}
	if len(victims) == 0 {
		return
	}
	if err := d.cfg.FS.SyncDir(d.cfg.Dir); err != nil {
		d.cfg.Logger.Warn("could not sync the checkpoint directory", "dir", d.cfg.Dir, "err", err)
	}
}
