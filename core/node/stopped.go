package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/vfs"
)

// ErrNoMember means that no member has run in the directory.
var ErrNoMember = errors.New("not a member's data directory: specify the server's --data-dir, which defaults to <name>.muster")

// StoppedState returns the committed state in the directory of a stopped member. Like a normal
// start, it repairs a log that ends in a partly written record.
//
// Entries committed just before a crash may be missing if only other members knew of the commit. In
// a cluster with one voter, the whole log counts as committed.
func StoppedState(ctx context.Context, fs vfs.FS, dir string) (*machine.View, error) {
	s, err := readStopped(ctx, fs, dir, false)
	return s.View, err
}

// Salvage is like StoppedState, but also applies the entries not known to be committed.
func Salvage(ctx context.Context, fs vfs.FS, dir string) (Stopped, error) {
	return readStopped(ctx, fs, dir, true)
}

// Stopped is the state in the directory of a stopped member.
type Stopped struct {
	View *machine.View
	ID   uint64
	Last wal.Position // last entry in the log
}

// readStopped returns a stopped member's state after applying the committed entries of its log. If
// the parameter all is true, it applies the uncommitted entries too.
func readStopped(ctx context.Context, fs vfs.FS, dir string, all bool) (s Stopped, err error) {
	if names, err := fs.ReadDir(filepath.Join(dir, datadir.Checkpoints)); err != nil || len(names) == 0 {
		if _, err := fs.Stat(filepath.Join(dir, datadir.Restoring)); err == nil {
			return s, fmt.Errorf("%s: %w", dir, ErrPartialRestore)
		}
		return s, fmt.Errorf("%s: %w", dir, ErrNoMember)
	}
	cfg := Config{FS: fs, Dir: dir}
	if err := cfg.setDefaults(); err != nil {
		return s, err
	}
	r, err := recoverState(ctx, &cfg)
	if err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, r.log.Close(), r.unlock.Close()) }()
	s = Stopped{View: r.machine.Publish(), ID: r.id, Last: wal.Position(r.start)}
	if n := len(r.entries); n > 0 {
		s.Last = wal.Position{Index: r.entries[n-1].GetIndex(), Term: r.entries[n-1].GetTerm()}
	}
	commit := r.hard.GetCommit()
	if conf := s.View.ConfState; all || len(conf.GetVoters()) == 1 && len(conf.GetVotersOutgoing()) == 0 && conf.GetVoters()[0] == r.id {
		commit = max(commit, s.Last.Index)
	}
	rest := &replica.ApplyTask{}
	for _, e := range r.entries {
		if e.GetIndex() > s.View.Index && e.GetIndex() <= commit {
			rest.Entries = append(rest.Entries, e)
		}
	}
	a := &Applier{Machine: r.machine, Hub: nopHub{}, Self: r.id, FirstID: r.firstID, Publish: func(v *machine.View) { s.View = v }}
	_, _, err = a.Run(rest)
	return s, err
}

// nopHub discards all notifications.
type nopHub struct{}

func (nopHub) Notify(int64, []mvcc.Event) {}
func (nopHub) Reset(int64)                {}
