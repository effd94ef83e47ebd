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

// ErrNoMember is for a directory in which no member has run.
var ErrNoMember = errors.New("no member's data directory: give what --data-dir of the server is, or <name>.muster without it")

// StoppedState is all that the directory of a member that doesn't run has committed, as the member would find it at its next
// start. To the directory this is a start like any other: a torn end of the log is repaired.
//
// What the last moments before a crash committed may be known to the others alone, but for a cluster of one, whose log is the whole truth.
func StoppedState(ctx context.Context, fs vfs.FS, dir string) (*machine.View, error) {
	s, err := readStopped(ctx, fs, dir, false)
	return s.View, err
}

// Salvage is all that is in such a directory, known to be committed or not.
func Salvage(ctx context.Context, fs vfs.FS, dir string) (Stopped, error) {
	return readStopped(ctx, fs, dir, true)
}

// Stopped is what the directory of a member that doesn't run holds.
type Stopped struct {
	View *machine.View
	ID   uint64
	Last wal.Position // in its log
}

// readStopped applies what was committed, or all that is in the log.
func readStopped(ctx context.Context, fs vfs.FS, dir string, all bool) (s Stopped, err error) {
	if names, err := fs.ReadDir(filepath.Join(dir, datadir.Checkpoints)); err != nil || len(names) == 0 {
		if _, err := fs.Stat(filepath.Join(dir, datadir.Restoring)); err == nil {
			return s, fmt.Errorf("%s: %w", dir, ErrHalfRestored)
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
	a := &Applier{Machine: r.machine, Hub: nobody{}, Self: r.id, FirstID: r.firstID, Publish: func(v *machine.View) { s.View = v }}
	_, _, err = a.Run(rest)
	return s, err
}

// nobody watches.
type nobody struct{}

func (nobody) Notify(int64, []mvcc.Event) {}
func (nobody) Reset(int64)                {}
