// Package recovery, which may change in any release, recovers a cluster that has permanently lost
// its quorum. It turns one surviving member into a new single-member cluster.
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

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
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
	Damage      error `json:"-"` // why later entries are missing, or nil
}

// A Mode says which directories may be recovered. The zero value accepts only an intact member that has peers.
type Mode struct {
	// Rescue also accepts a damaged log, and a cluster's only member.
	Rescue bool
	// Name identifies the member if its whole log is lost.
	Name string
}

// read returns the state in a locked directory.
func (o Mode) read(fs vfs.FS, dir string) (node.Stopped, error) {
	if !o.Rescue {
		return node.Salvage(fs, dir)
	}
	st, err := node.Rescue(fs, dir)
	if err != nil || st.ID != 0 {
		return st, err
	}
	var names []string
	for _, m := range st.View.Members {
		// A member that has only just joined has no name in its first checkpoint.
		if len(st.View.Members) == 1 || o.Name != "" && (m.Name == o.Name || m.Name == "" && st.ID == 0) {
			st.ID = m.ID
		}
		names = append(names, m.Name)
	}
	if st.ID == 0 {
		return st, fmt.Errorf("%w; give the member's name with --name, one of %q", st.Damage, names)
	}
	return st, nil
}

// Survey reads the data directory of a stopped member and describes its contents. It includes log
// entries that are not known to be committed, because the lost members may have acknowledged those
// writes to clients.
func Survey(fs vfs.FS, dir string) (Survivor, error) { return Mode{}.Survey(fs, dir) }

// Survey is like the function [Survey], in this mode.
func (o Mode) Survey(fs vfs.FS, dir string) (Survivor, error) {
	lock, err := node.LockStopped(fs, dir)
	if err != nil {
		return Survivor{}, err
	}
	s, _, err := o.survey(fs, dir)
	return s, errors.Join(err, lock.Close())
}

// survey describes the member in a locked directory, and returns its state.
func (o Mode) survey(fs vfs.FS, dir string) (s Survivor, v *machine.View, err error) {
	if datadir.Recovering(fs, dir) {
		return resume(fs, dir)
	}
	st, err := o.read(fs, dir)
	if err != nil {
		return s, nil, err
	}
	s = Survivor{ID: st.ID, Term: st.Last.Term, Index: st.Last.Index, Revision: st.View.KV.Rev(), LastHeard: time.Unix(0, st.View.MaxTime)}
	s.Damage = st.Damage
	for _, m := range st.View.Members {
		if m.ID == st.ID {
			s.Name, s.PeerURLs = cmp.Or(m.Name, o.Name), m.PeerURLs
		} else {
			s.Others = append(s.Others, m)
		}
	}
	switch {
	case s.PeerURLs == nil:
		err = fmt.Errorf("%s: %w", dir, node.ErrRemoved)
	case len(s.Others) == 0 && !o.Rescue:
		err = fmt.Errorf("%s: %w", dir, ErrAlone)
	}
	return s, st.View, err
}

// resume is like survey for a directory whose recovery was interrupted. It reads what save wrote.
func resume(fs vfs.FS, dir string) (s Survivor, v *machine.View, err error) {
	mark, err := datadir.ReadFile(fs, filepath.Join(dir, datadir.Restoring))
	if err == nil {
		err = json.Unmarshal(mark, &s)
	}
	if err == nil {
		v, err = loadSaved(fs, dir)
	}
	if errors.Is(err, os.ErrNotExist) {
		err = fmt.Errorf("%w; that file holds the member's data, so move it back", err)
	}
	if err != nil {
		return s, nil, fmt.Errorf("cannot resume the recovery of %s, which is unchanged: %w", dir, err)
	}
	return s, v, nil
}

func loadSaved(fs vfs.FS, dir string) (*machine.View, error) {
	src, err := snapshot.Open(fs, filepath.Join(dir, datadir.BeforeRecovery), false)
	if err != nil {
		return nil, err
	}
	defer src.Close() //nolint:errcheck // it was only read
	m, err := machine.Restore(machine.Config{}, src)
	if err != nil {
		return nil, err
	}
	return m.Publish(), nil
}

// Recover turns a stopped member into a new single-member cluster with the same name, URLs and
// data, and returns the starting revision. opts is as for restore.Snapshot. A refused recovery
// changes nothing. An interrupted one can be rerun, and no member starts in the directory until it
// finishes.
func Recover(ctx context.Context, fs vfs.FS, dir string, opts restore.Options) (s Survivor, revision int64, err error) {
	return Mode{}.Recover(ctx, fs, dir, opts)
}

// Recover is like the function [Recover], in this mode.
func (o Mode) Recover(
	ctx context.Context, fs vfs.FS, dir string, opts restore.Options,
) (s Survivor, revision int64, err error) {
	lock, err := node.LockStopped(fs, dir)
	if err != nil {
		return s, 0, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	s, v, err := o.survey(fs, dir)
	if err != nil {
		return s, 0, err
	}
	name := cmp.Or(s.Name, "default")
	cfg := restore.Config{FS: fs, Dir: dir, Name: name, InitialCluster: map[string][]string{name: s.PeerURLs}}
	revision, err = restore.Replace(ctx, cfg, v, opts, func() error { return save(fs, dir, s, v) })
	if err != nil {
		return s, 0, err
	}
	return s, revision, datadir.ReplaceFile(fs, dir, datadir.Forced, []byte(markApplied))
}

// save writes the member's state as a snapshot, and then its description as the marker file that
// shows that a recovery is in progress.
func save(fs vfs.FS, dir string, s Survivor, v *machine.View) error {
	if datadir.Recovering(fs, dir) {
		return fs.SyncDir(dir) // the interrupted recovery may not have done so
	}
	if err := recordSaving(fs, dir); err != nil {
		return err
	}
	if err := keepEarlier(fs, dir); err != nil {
		return err
	}
	write := func(w io.Writer) error { return snapshot.Write(w, v) }
	if err := atomicfile.Write(filepath.Join(dir, datadir.BeforeRecovery), atomicfile.Options{FS: fs}, write); err != nil {
		return fmt.Errorf("cannot save a snapshot of %s before recovery: %w", dir, err)
	}
	mark, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return datadir.ReplaceFile(fs, dir, datadir.Restoring, mark)
}

// OthersNames returns the sorted names of the members that the recovery drops.
func (s *Survivor) OthersNames() (names []string) {
	for _, m := range s.Others {
		names = append(names, cmp.Or(m.Name, membership.FormatID(m.ID)))
	}
	slices.Sort(names)
	return names
}
