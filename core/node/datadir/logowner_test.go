//go:build unix

package datadir_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/poll"
)

func shell(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// withSeparateLog returns a directory in which "data" links to the log in "wal", and is its owner.
func withSeparateLog(t *testing.T) string {
	t.Helper()
	home := t.TempDir()
	shell(t, home, `mkdir data wal far; ln -s "$PWD/wal" data/log; touch data/starts wal/1.wal`)
	l, err := datadir.AcquireLog(vfs.OS(), filepath.Join(home, "data"))
	must.Do(t, err)
	l.Claim(nil)
	must.Do(t, l.Close())

	// File times are coarse, and whatever follows must be later than the member's start.
	started, err := os.Stat(filepath.Join(home, "data", datadir.Starts))
	must.Do(t, err)
	must.Do(t, poll.Every(time.Minute, time.Millisecond, func() error {
		shell(t, home, "touch now")
		if now, err := os.Stat(filepath.Join(home, "now")); err != nil || !now.ModTime().After(started.ModTime()) {
			return errors.New("file times do not advance")
		}
		return nil
	}))
	return home
}

func TestOnlyTheOriginalOrMovedDirectoryGetsTheLog(t *testing.T) {
	const old = "rm wal/data-dir; " // as release 0.9.0 left it
	for _, c := range []struct {
		script, dir      string
		starts, recovers bool
	}{
		{"cp -a data copy", "data", true, true},
		{"cp -a data copy", "copy", false, false},
		{"cp -RP data far/copy", "far/copy", false, false},
		{"ln -s data alias", "alias", true, true},
		{"mv data far/moved", "far/moved", true, true},
		{"cp -a data copy; mv data moved", "moved", true, true},
		{"cp -a data copy; mv data moved", "copy", false, false},
		{"mv data aside; cp -a aside data", "data", false, false},
		{"mv data aside; cp -a aside data", "aside", true, true},
		{"mv data aside; cp -a aside data; rm aside/log", "data", true, true},
		{"cp -a data far/moved; rm -r data", "far/moved", true, true},             // to another file system
		{"cp -a data far/moved; rm -r data; mkdir data", "far/moved", true, true}, // to another mount point
		{`cp -a data copy; cp -a wal wal2; ln -sfn "$PWD/wal2" copy/log`, "copy", true, true},
		{old + "cp -a data copy", "data", true, true},
		{old + "cp -a data copy", "copy", false, false},
		{old + "mv data far/moved", "far/moved", true, true},
		{old + "cp -a data far/copy", "far/copy", true, false},
		{old + "cp -a data far/moved; rm -r data; touch wal/data-dir", "far/moved", true, true},
		{`mv data data.old; mv wal wal.old; mkdir data wal; ln -s "$PWD/wal" data/log`, "data", true, true},
	} {
		home := withSeparateLog(t)
		shell(t, home, c.script)
		check := func(what string, want bool, acquire func(vfs.FS, string) (*datadir.LogLock, error)) {
			l, err := acquire(vfs.OS(), filepath.Join(home, c.dir))
			if want && err != nil || !want && !errors.Is(err, datadir.ErrSharedLog) {
				t.Errorf("%s: %s of %s: got %v, want success %v", c.script, what, c.dir, err, want)
			}
			must.Do(t, l.Close())
		}
		check("start", c.starts, datadir.AcquireLog)
		check("recovery", c.recovers, datadir.AcquireLogToErase)
	}
}

func TestALogInUseIsRefusedAlthoughItsOwnerIsOutOfSight(t *testing.T) {
	home := withSeparateLog(t)
	l, err := datadir.AcquireLog(vfs.OS(), filepath.Join(home, "data"))
	must.Do(t, err)
	defer l.Close()
	shell(t, home, "cp -a data copy; mv data far/hidden")
	if _, err := datadir.AcquireLog(vfs.OS(), filepath.Join(home, "copy")); !errors.Is(err, datadir.ErrSharedLog) {
		t.Errorf("got %v, want ErrSharedLog", err)
	}
}

func TestADirectoryIsNotAdvisedToTakeTheLogOfItsReplacement(t *testing.T) {
	home := withSeparateLog(t)
	shell(t, home, `mv data data.old; mv wal wal.old; mkdir data wal; ln -s "$PWD/wal" data/log
		touch data/starts wal/1.wal`)
	l, err := datadir.AcquireLog(vfs.OS(), filepath.Join(home, "data"))
	must.Do(t, err)
	l.Claim(nil)
	must.Do(t, l.Close())
	shell(t, home, "cp -a data copy")

	for dir, wantCopy := range map[string]bool{"data.old": false, "copy": true} {
		_, err := datadir.AcquireLog(vfs.OS(), filepath.Join(home, dir))
		if !errors.Is(err, datadir.ErrSharedLog) || strings.Contains(err.Error(), "cp -a") != wantCopy {
			t.Errorf("%s: got %v, want ErrSharedLog, and advice to copy the log: %v", dir, err, wantCopy)
		}
	}

	shell(t, home, `ln -sfn "$PWD/wal.old" data.old/log`)
	l, err = datadir.AcquireLog(vfs.OS(), filepath.Join(home, "data.old"))
	must.Do(t, err, l.Close())
}
