// Package recovery recovers a cluster that has permanently lost its quorum. It turns one surviving
// member into a new single-member cluster.
package recovery

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/atomicfile"
	"github.com/musterhq/muster/internal/vfs"
)

// ErrAlone means that the member is the only one in its cluster, so there is no quorum to recover.
var ErrAlone = errors.New("this member is already the only member of its cluster: no recovery is needed, start it normally")

// A Survivor describes the data of a stopped member from which the cluster can be recovered. The
// fields Term and Index give the last entry in its log. A recovery loses any later writes, even if
// other members acknowledged them.
//
// The most up-to-date survivor is the one with the highest term. If the terms are equal, it is the
// one with the highest index.
type Survivor struct {
	ID          uint64
	Name        string
	PeerURLs    []string
	Term, Index uint64 // position of the last entry in the member's log
	Revision    int64
	LastHeard   time.Time // the leader's timestamp on the latest command in the log
	Others      []membership.Member
}

// Survey reads the data directory of a stopped member and describes its contents. It includes log
// entries that are not known to be committed, because the lost members may have acknowledged those
// writes to clients.
func Survey(ctx context.Context, fs vfs.FS, dir string) (Survivor, error) {
	s, _, err := survey(ctx, fs, dir)
	return s, err
}

func survey(ctx context.Context, fs vfs.FS, dir string) (s Survivor, st node.Stopped, err error) {
	if st, err = node.Salvage(ctx, fs, dir); err != nil {
		return s, st, err
	}
	s = Survivor{ID: st.ID, Term: st.Last.Term, Index: st.Last.Index, Revision: st.View.KV.Rev(), LastHeard: time.Unix(0, st.View.MaxTime)}
	for _, m := range st.View.Members {
		if m.ID == st.ID {
			s.Name, s.PeerURLs = m.Name, m.PeerURLs
		} else {
			s.Others = append(s.Others, m)
		}
	}
	switch {
	case s.PeerURLs == nil:
		err = fmt.Errorf("%s: %w", dir, node.ErrRemoved)
	case len(s.Others) == 0:
		err = fmt.Errorf("%s: %w", dir, ErrAlone)
	}
	return s, st, err
}

// Recover turns a stopped member into a new single-member cluster with the same name, URLs and
// data, and returns the starting revision. opts is as for restore.Snapshot. An interrupted recovery
// can be rerun, and no member starts in the directory until it finishes.
func Recover(ctx context.Context, fs vfs.FS, dir string, opts restore.Options) (s Survivor, revision int64, err error) {
	kept := filepath.Join(dir, datadir.BeforeRecovery)
	// During a recovery, the marker file datadir.Restoring contains the encoded Survivor. During a
	// plain restore it is empty.
	mark, err := datadir.ReadFile(fs, filepath.Join(dir, datadir.Restoring))
	switch {
	case err == nil && len(mark) > 0:
		err = json.Unmarshal(mark, &s)
	case err == nil || errors.Is(err, os.ErrNotExist):
		s, err = begin(ctx, fs, dir)
	}
	if err != nil {
		return s, 0, err
	}
	// Remove the Bootstrap marker file. If it remained, this member would stop when a member of the
	// old cluster connected to it. Also remove the Claims and Joiner files, which record how
	// members joined the old cluster.
	for _, name := range []string{datadir.Bootstrap, datadir.Claims, datadir.Joiner} {
		if err := fs.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return s, 0, fmt.Errorf("data directory: %w", err)
		}
	}
	name := cmp.Or(s.Name, "default")
	cfg := restore.Config{FS: fs, Dir: dir, Name: name, InitialCluster: map[string][]string{name: s.PeerURLs}}
	revision, err = restore.Snapshot(ctx, cfg, kept, opts)
	return s, revision, err
}

// begin saves the directory's state as a snapshot, and writes the marker file that shows that a
// recovery is in progress.
func begin(ctx context.Context, fs vfs.FS, dir string) (Survivor, error) {
	s, st, err := survey(ctx, fs, dir)
	if err != nil {
		return s, err
	}
	write := func(w io.Writer) error { return snapshot.Write(w, st.View) }
	if err := atomicfile.Write(filepath.Join(dir, datadir.BeforeRecovery), atomicfile.Options{FS: fs}, write); err != nil {
		return s, fmt.Errorf("cannot save a snapshot of %s before recovery: %w", dir, err)
	}
	mark, err := json.Marshal(s)
	if err != nil {
		return s, err
	}
	return s, datadir.ReplaceFile(fs, dir, datadir.Restoring, mark)
}

// OthersNames returns the sorted names of the members that the recovery drops.
func (s *Survivor) OthersNames() (names []string) {
	for _, m := range s.Others {
		names = append(names, cmp.Or(m.Name, membership.FormatID(m.ID)))
	}
	slices.Sort(names)
	return names
}
