// Package restore, which may change in any release, creates the data directory of a new cluster's
// initial member from an etcd or Muster snapshot file.
//
// A restore checks everything before its first write. From then until it is complete, the directory
// contains the marker file datadir.Restoring. A member refuses to start in such a directory, and
// the restore can be run again. datadir.RuleFor says what happens to each file.
package restore

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Errors that prevent a restore.
var (
	ErrDirInUse  = errors.New("data directory is not empty")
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
	c.FS = cmp.Or(c.FS, vfs.OS())
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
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
	// RevocationsRepeated tells Advise that the state includes the revocations that followed it.
	RevocationsRepeated bool
	// Advise, if set, is called after a successful restore with anything that the operator must
	// check, as lines of text.
	Advise func(text string)
	// Enrolled, if set, is called if the restored cluster uses enrollment. It is the last step of
	// the restore, which is unfinished if the call fails.
	Enrolled func() error
}

// enrollmentAdvice describes what a restore does to a cluster that uses enrollment.
func (o *Options) enrollmentAdvice() string {
	if o.RevocationsRepeated {
		return "Enrollment is as it was at the restored moment, except for the repeated revocations:\n" + otherAdvice
	}
	return `Enrollment is as it was when this data was saved:
  - Revoked identities are valid again only if this data lacks their revocation.
    Check 'muster ctl identity list' for those, and revoke them again.
` + otherAdvice
}

const otherAdvice = `  - Machines that enrolled since then must enroll again.
  - Tokens that had uses left were dropped. Create new ones with 'muster ctl token create'.
    Those that 'muster ctl token list' still shows are suspended: see 'muster ctl token reinstate'.
`

// Snapshot restores a snapshot file into cfg.Dir, for an initial member of a new cluster. All
// members must be restored from the same data with the same options. Otherwise they derive
// different cluster IDs and reject each other.
//
// Snapshot returns the revision of the restored state. With AdvanceRevision, the cluster raises
// that revision further when it starts.
func Snapshot(ctx context.Context, cfg Config, file string, opts Options) (revision int64, err error) {
	j, err := prepare(cfg, opts)
	if err != nil {
		return 0, err
	}
	src, err := snapshot.Open(j.FS, file, opts.SkipHashCheck)
	if err != nil {
		return 0, err
	}
	defer src.Close() //nolint:errcheck // it was only read
	if err := j.load(src); err != nil {
		return 0, fmt.Errorf("snapshot %s: %w", file, err)
	}
	return j.restore(ctx)
}

// State is like [Snapshot] for a state in memory. It gives the same result as restoring a snapshot
// of v.
func State(ctx context.Context, cfg Config, v *machine.View, opts Options) (revision int64, err error) {
	j, err := prepare(cfg, opts)
	if err != nil {
		return 0, err
	}
	if err := j.loadView(v); err != nil {
		return 0, err
	}
	return j.restore(ctx)
}

// Replace is like [State] for a recovery: it replaces the member in cfg.Dir, which the caller has
// locked. After all checks and before any change, it calls save, which must save the member's
// state and write the marker file.
func Replace(ctx context.Context, cfg Config, v *machine.View, opts Options, save func() error) (revision int64, err error) {
	j, err := prepare(cfg, opts)
	if err != nil {
		return 0, err
	}
	if err := j.loadView(v); err != nil {
		return 0, err
	}
	copies := int64(2)
	if datadir.Recovering(j.FS, j.Dir) {
		copies = 1 // the state is already saved
	}
	if err := j.checkSpace(copies); err != nil {
		return 0, err
	}
	log, err := datadir.AcquireLogToErase(j.FS, j.Dir)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	log.Claim(j.Logger)
	if err := save(); err != nil {
		return 0, err
	}
	return j.write(ctx, func(r datadir.Rule) datadir.Action { return r.Recovery })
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

// A job is one restore.
type job struct {
	Config
	opts    Options
	members []membership.Member
	ids     wal.Metadata
	state   *machine.View // the first state of the new cluster
	size    int64         // of that state as a checkpoint
}

// prepare validates its arguments.
func prepare(cfg Config, opts Options) (j *job, err error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}
	if opts.AdvanceRevision {
		opts.BumpRevision, opts.MarkCompacted = 1, true
	}
	if (opts.BumpRevision > 0) != opts.MarkCompacted {
		return nil, ErrBadBump
	}
	if len(cfg.InitialCluster) == 0 {
		return nil, ErrNoMembers
	}
	j = &job{Config: cfg, opts: opts}
	j.members, j.ids.NodeID, j.ids.ClusterID, err = membership.InitialMembers(cfg.InitialCluster, cfg.Token, cfg.Name)
	return j, err
}

func (j *job) loadView(v *machine.View) error {
	buckets, err := v.Buckets()
	if err != nil {
		return err
	}
	return j.load(bucketSource(buckets))
}

// load builds the new cluster's first state in memory.
func (j *job) load(src machine.Source) error {
	m, err := machine.RestoreAsNewCluster(j.Machine, src, j.opts.BumpRevision, j.opts.MarkCompacted, j.members...)
	if err != nil {
		return err
	}
	if j.opts.AdvanceRevision {
		m.AdvanceAtBegin()
	}
	m.EndEntry(datadir.FirstPosition.Index, datadir.FirstPosition.Term)
	j.state = m.Publish()
	plan, err := snapshot.Plan(j.state)
	if err != nil {
		return err
	}
	written, err := plan.Write(io.Discard)
	j.size, j.ids.ClusterID = plan.Size(), clusterIDOf(j.ids.ClusterID, written.Digest)
	return err
}

// restore writes the state into a directory that holds no member.
func (j *job) restore(ctx context.Context) (revision int64, err error) {
	if err := j.checkSpace(1); err != nil {
		return 0, err
	}
	lock, err := begin(&j.Config)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	return j.write(ctx, func(r datadir.Rule) datadir.Action { return r.Restore })
}

// write replaces the contents of the locked and marked directory, and then removes the marker.
func (j *job) write(ctx context.Context, column func(datadir.Rule) datadir.Action) (revision int64, err error) {
	if err := clean(j.FS, j.Dir, column); err != nil {
		return 0, fmt.Errorf("data directory: %w", err)
	}
	if err := datadir.DropBadCounter(j.FS, j.Dir); err != nil {
		return 0, err
	}
	// The checkpoint comes first, because the log preallocates less on a disk that is nearly full.
	ckpts, err := checkpoint.OpenDir(checkpoint.Config{FS: j.FS, Dir: filepath.Join(j.Dir, datadir.Checkpoints), Logger: j.Logger})
	if err != nil {
		return 0, err
	}
	if err := snapshot.Save(ctx, ckpts, j.state, nil); err != nil {
		return 0, err
	}
	log, err := wal.Create(wal.Config{FS: j.FS, Dir: filepath.Join(j.Dir, datadir.Log), Logger: j.Logger, SegmentSize: j.SegmentBytes}, j.ids, datadir.FirstPosition)
	if err != nil {
		return 0, err
	}
	if err := log.Close(); err != nil {
		return 0, err
	}
	enrolled := j.state.Auth.Trust() != nil
	if enrolled && j.opts.Enrolled != nil {
		if err := j.opts.Enrolled(); err != nil {
			return 0, err
		}
	}
	if err := j.FS.Remove(filepath.Join(j.Dir, datadir.Restoring)); err != nil {
		return 0, fmt.Errorf("data directory: %w", err)
	}
	if enrolled && j.opts.Advise != nil {
		j.opts.Advise(j.opts.enrollmentAdvice())
	}
	return j.state.KV.Rev(), j.FS.SyncDir(j.Dir)
}

// clusterIDOf derives the ID of a restored cluster. The ID differs from that of the original
// cluster, and from that of any cluster restored from other data.
func clusterIDOf(clusterID uint64, digest [sha256.Size]byte) uint64 {
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint64(nil, clusterID), digest[:]...))
	return binary.BigEndian.Uint64(sum[:8])
}
