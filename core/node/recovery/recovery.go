// Package recovery makes the last member of a cluster that has lost its quorum for good a new cluster of its own.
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

// ErrAlone: there is no quorum to be lost.
var ErrAlone = errors.New("this member is its whole cluster already: there is nothing to recover from, start it as it is")

// Survivor is what a stopped member can bring into a new cluster, with which the loss is bounded: others may
// have acknowledged without it what came after Term and Index. Of several survivors the one with the highest term,
// then the highest index, has all that any of them has.
type Survivor struct {
	ID          uint64
	Name        string
	PeerURLs    []string
	Term, Index uint64 // of the last entry in its log
	Revision    int64
	LastHeard   time.Time // when the last leader that it heard wrote that, by its clock
	Others      []membership.Member
}

// Survey reads the directory of a stopped member of a cluster that has lost its quorum. What is in its log counts,
// known to be committed or not: it may have been acknowledged, and those who could tell are gone.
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

// Recover makes a stopped member a new cluster of its own, under its name and URLs, with all that is in its directory. It
// returns the revision at which that begins; opts are as for a restore. Cut short, it may be begun again, and until then
// nothing starts there.
func Recover(ctx context.Context, fs vfs.FS, dir string, opts restore.Options) (s Survivor, revision int64, err error) {
	kept := filepath.Join(dir, datadir.BeforeRecovery)
	// The mark of a recovery says who is recovered, that of another restore nothing.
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
	// With the first, members of the old cluster would stop this one: it has run among them. The others are about who joins that.
	for _, name := range []string{datadir.Founder, datadir.Claims, datadir.Joiner} {
		if err := fs.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return s, 0, fmt.Errorf("data directory: %w", err)
		}
	}
	name := cmp.Or(s.Name, "default")
	cfg := restore.Config{FS: fs, Dir: dir, Name: name, InitialCluster: map[string][]string{name: s.PeerURLs}}
	revision, err = restore.Snapshot(ctx, cfg, kept, opts)
	return s, revision, err
}

// begin writes down all that is there, and marks the directory.
func begin(ctx context.Context, fs vfs.FS, dir string) (Survivor, error) {
	s, st, err := survey(ctx, fs, dir)
	if err != nil {
		return s, err
	}
	write := func(w io.Writer) error { return snapshot.Write(w, st.View) }
	if err := atomicfile.Write(filepath.Join(dir, datadir.BeforeRecovery), atomicfile.Options{FS: fs}, write); err != nil {
		return s, fmt.Errorf("write the state of %s: %w", dir, err)
	}
	mark, err := json.Marshal(s)
	if err != nil {
		return s, err
	}
	return s, datadir.ReplaceFile(fs, dir, datadir.Restoring, mark)
}

// OthersNames are those of the members that are given up.
func (s *Survivor) OthersNames() (names []string) {
	for _, m := range s.Others {
		names = append(names, cmp.Or(m.Name, membership.FormatID(m.ID)))
	}
	slices.Sort(names)
	return names
}
