// Package restore creates the data directory of a new cluster's initial member from an etcd or
// Muster snapshot file.
//
// Until the restore is complete, the directory contains the marker file datadir.Restoring. A member
// refuses to start in such a directory, and the restore can be run again.
package restore

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/vfs"
)

// Errors that prevent a restore.
var (
	ErrDirInUse  = errors.New("data directory is not empty: restore into a new directory")
	ErrBadBump   = errors.New("--bump-revision and --mark-compacted must be used together")
	ErrNoMembers = errors.New("no members to restore: --initial-cluster is empty")
)

// Config describes the member to restore.
type Config struct {
	FS   vfs.FS // default vfs.OS()
	Dir  string
	Name string
	// InitialCluster and Token have the same meaning as when a new cluster is first started.
	InitialCluster map[string][]string
	Token          string
	Machine        machine.Config
	SegmentBytes   int64        // log segment size, default 64 MiB
	Logger         *slog.Logger // default: none
}

func (c *Config) setDefaults() error {
	if c.Dir == "" {
		return errors.New("no data directory: set --data-dir")
	}
	if c.FS == nil {
		c.FS = vfs.OS()
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return nil
}

// Options controls the revision of the restored cluster and the verification of the snapshot.
type Options struct {
	// BumpRevision is added to the revision, so that clients do not confuse new revisions with
	// those that the old cluster made after the snapshot.
	BumpRevision int64
	// MarkCompacted marks earlier revisions as compacted, which makes existing watches restart. It
	// must be set if and only if BumpRevision is set.
	MarkCompacted bool
	// AdvanceRevision makes the cluster's first leader raise the revision to a value derived from
	// its clock. A restored cluster then never reuses the revisions of an earlier restore. Use it
	// instead of BumpRevision and MarkCompacted.
	AdvanceRevision bool
	// SkipHashCheck accepts a file whose digest is missing or wrong.
	SkipHashCheck bool
	// Advise, if set, is called after a successful restore with anything that the operator must
	// check, as lines of text.
	Advise func(text string)
}

// enrollmentAdvice describes what a restore does to a cluster that uses enrollment.
const enrollmentAdvice = `Enrollment is as it was when this data was saved:
  - Identities that were revoked since then are valid again. Check 'muster ctl identity list', and revoke them again.
  - Machines that enrolled since then must enroll again.
  - Tokens that had uses left were dropped. Create new ones with 'muster ctl token create'.
`

// Snapshot restores a snapshot file into cfg.Dir, for an initial member of a new cluster. All
// members must be restored from the same data with the same options. Otherwise they derive
// different cluster IDs and reject each other.
//
// Snapshot returns the revision of the restored state. With AdvanceRevision, the cluster raises
// that revision further when it starts.
func Snapshot(ctx context.Context, cfg Config, file string, opts Options) (revision int64, err error) {
	f, err := prepare(&cfg, &opts)
	if err != nil {
		return 0, err
	}
	src, err := snapshot.Open(cfg.FS, file, opts.SkipHashCheck)
	if err != nil {
		return 0, err
	}
	defer src.Close() //nolint:errcheck // it was only read
	m, err := machine.RestoreAsNewCluster(cfg.Machine, src, opts.BumpRevision, opts.MarkCompacted, f.members...)
	if err != nil {
		return 0, fmt.Errorf("snapshot %s: %w", file, err)
	}
	return f.write(ctx, &cfg, m, opts)
}

// State is like [Snapshot] for a state in memory. It gives the same result as restoring a snapshot
// of v.
func State(ctx context.Context, cfg Config, v *machine.View, opts Options) (revision int64, err error) {
	f, err := prepare(&cfg, &opts)
	if err != nil {
		return 0, err
	}
	buckets, err := v.Buckets()
	if err != nil {
		return 0, err
	}
	m, err := machine.RestoreAsNewCluster(cfg.Machine, bucketSource(buckets), opts.BumpRevision, opts.MarkCompacted, f.members...)
	if err != nil {
		return 0, err
	}
	return f.write(ctx, &cfg, m, opts)
}

// A bucketSource is a machine.Source in memory.
type bucketSource []machine.Bucket

func (s bucketSource) Each(bucket string, fn func(key, value []byte) error) error {
	for _, b := range s {
		if b.Name != bucket {
			continue
		}
		for key, value := range b.Pairs {
			if err := fn(key, value); err != nil {
				return err
			}
		}
	}
	return nil
}

// A founding is the initial membership of a restored cluster.
type founding struct {
	members         []membership.Member
	self, clusterID uint64
}

// prepare validates and completes its arguments.
func prepare(cfg *Config, opts *Options) (f founding, err error) {
	if err := cfg.setDefaults(); err != nil {
		return f, err
	}
	if opts.AdvanceRevision {
		opts.BumpRevision, opts.MarkCompacted = 1, true
	}
	if (opts.BumpRevision > 0) != opts.MarkCompacted {
		return f, ErrBadBump
	}
	if len(cfg.InitialCluster) == 0 {
		return f, ErrNoMembers
	}
	f.members, f.self, f.clusterID, err = membership.InitialMembers(cfg.InitialCluster, cfg.Token, cfg.Name)
	return f, err
}

// write makes m the first state in the data directory, and returns its revision.
func (f founding) write(ctx context.Context, cfg *Config, m *machine.Machine, opts Options) (revision int64, err error) {
	if opts.AdvanceRevision {
		m.AdvanceAtBegin()
	}
	m.EndEntry(datadir.FirstPosition.Index, datadir.FirstPosition.Term)
	v := m.Publish()
	plan, err := snapshot.Plan(v)
	if err != nil {
		return 0, err
	}
	written, err := plan.Write(io.Discard)
	if err != nil {
		return 0, err
	}
	err = loadDataDir(ctx, cfg, v, wal.Metadata{NodeID: f.self, ClusterID: clusterIDOf(f.clusterID, written.Digest)})
	if err == nil && opts.Advise != nil && v.Auth.Trust() != nil {
		opts.Advise(enrollmentAdvice)
	}
	return v.KV.Rev(), err
}

// clusterIDOf derives the ID of a restored cluster. The ID differs from that of the original
// cluster, and from that of any cluster restored from other data.
func clusterIDOf(clusterID uint64, digest [sha256.Size]byte) uint64 {
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint64(nil, clusterID), digest[:]...))
	return binary.BigEndian.Uint64(sum[:8])
}

// loadDataDir writes the log and the first checkpoint, and then removes the marker file
// datadir.Restoring.
func loadDataDir(ctx context.Context, cfg *Config, v *machine.View, md wal.Metadata) (err error) {
	if err := Begin(cfg); err != nil {
		return err
	}
	lock, err := cfg.FS.Lock(filepath.Join(cfg.Dir, datadir.Lock))
	if err != nil {
		return fmt.Errorf("cannot lock data directory %s: %w", cfg.Dir, err)
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	// Remove any files left by an interrupted restore.
	for _, dir := range []string{datadir.Log, datadir.Checkpoints} {
		if err := removeFiles(cfg.FS, filepath.Join(cfg.Dir, dir)); err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
	}
	ckpts, err := checkpoint.OpenDir(checkpoint.Config{FS: cfg.FS, Dir: filepath.Join(cfg.Dir, datadir.Checkpoints), Logger: cfg.Logger})
	if err != nil {
		return err
	}
	log, err := wal.Create(wal.Config{FS: cfg.FS, Dir: filepath.Join(cfg.Dir, datadir.Log), Logger: cfg.Logger, SegmentSize: cfg.SegmentBytes}, md, datadir.FirstPosition)
	if err != nil {
		return err
	}
	if err := log.Close(); err != nil {
		return err
	}
	if err := snapshot.Save(ctx, ckpts, v, nil); err != nil {
		return err
	}
	if err := cfg.FS.Remove(filepath.Join(cfg.Dir, datadir.Restoring)); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return cfg.FS.SyncDir(cfg.Dir)
}

// Begin starts a restore by writing the marker file datadir.Restoring. The data directory must be
// missing, empty, or left over from an interrupted restore. If it is missing, the directory and the
// marker are created in one atomic step, so that a crash cannot leave an empty directory.
func Begin(cfg *Config) error {
	if err := cfg.setDefaults(); err != nil {
		return err
	}
	names, err := cfg.FS.ReadDir(cfg.Dir)
	if errors.Is(err, os.ErrNotExist) {
		fresh := filepath.Clean(cfg.Dir) + "." + datadir.Restoring
		if err = writeMarker(cfg.FS, fresh); err == nil {
			err = cfg.FS.Rename(fresh, cfg.Dir)
		}
	}
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	// The CA keys may have been imported first.
	names = slices.DeleteFunc(names, func(name string) bool { return name == datadir.Keyring })
	foreign := func(name string) bool {
		return !slices.Contains([]string{datadir.Restoring, datadir.Lock, datadir.Log, datadir.Checkpoints, datadir.Starts, datadir.BeforeRecovery, datadir.Importing}, name)
	}
	if slices.ContainsFunc(names, foreign) || len(names) > 0 && !slices.Contains(names, datadir.Restoring) {
		return fmt.Errorf("%s: %w", cfg.Dir, ErrDirInUse)
	}
	if err := writeMarker(cfg.FS, cfg.Dir); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return nil
}

func writeMarker(fs vfs.FS, dir string) error {
	if err := vfs.EnsureDir(fs, dir); err != nil {
		return err
	}
	f, err := fs.OpenFile(filepath.Join(dir, datadir.Restoring), os.O_CREATE|os.O_WRONLY, vfs.FilePerm)
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), fs.SyncDir(dir))
}

// removeFiles empties dir if it exists.
func removeFiles(fs vfs.FS, dir string) error {
	names, err := fs.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		err = errors.Join(err, fs.Remove(filepath.Join(dir, name)))
	}
	return err
}
