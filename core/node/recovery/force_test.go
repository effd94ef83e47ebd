package recovery_test

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/recovery"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/testutil/must"
)

const savedState = "/data/" + datadir.BeforeRecovery

// grow replaces the log and checkpoints with those of a member that has the given peer.
func grow(t *testing.T, disk vfs.FS, peer string) {
	t.Helper()
	other := survivor(t, peer)
	for _, dir := range []string{"/data/" + datadir.Log, "/data/" + datadir.Checkpoints} {
		must.Do(t, vfs.EnsureDir(disk, dir))
		for path := range contents(t, disk, dir) {
			must.Do(t, disk.Remove(path))
		}
		for path, content := range contents(t, other, dir) {
			nodetest.WriteFile(t, disk, path, []byte(content))
		}
	}
}

func force(t *testing.T, disk vfs.FS) error {
	_, _, err := recovery.Force(t.Context(), disk, "/data", restore.Options{})
	return err
}

func members(t *testing.T, disk vfs.FS) int {
	t.Helper()
	v, err := node.StoppedState(disk, "/data")
	must.Do(t, err)
	return len(v.Members)
}

func TestForceActsOnceUntilAStartWithoutIt(t *testing.T) {
	// Each history begins with an empty directory, and is followed by a start with the flag.
	for history, acts := range map[string]bool{
		"grow":                                 true,
		"grow flag grow":                       false,
		"grow flag grow move":                  false,
		"grow flag grow move flag flag":        false,
		"grow flag grow plain":                 true,
		"grow flag move plain grow":            true,
		"grow flag plain grow flag grow":       false,
		"flag grow":                            false,
		"alone flag grow":                      false,
		"alone flag grow plain":                true,
		"grow command plain grow":              true,
		"grow command flag move grow":          false,
		"grow command grow":                    false, // 0.9.0 ran in between, with the flag
		"grow command move grow":               false,
		"grow flag grow command grow":          false,
		"grow 0.9.0":                           false,
		"grow 0.9.0 flag move":                 false,
		"grow 0.9.0 plain":                     true,
		"grow flag plain grow move 0.9.0":      false, // after a downgrade
		"grow flag plain grow unknown-version": false,
		"grow flag unknown-version plain grow": true,
	} {
		disk := smallPreallocFS{vfs.NewMem()}
		for step := range strings.FieldsSeq(history) {
			switch step {
			case "alone":
				must.Do(t, restoreMember(t, disk))
			case "grow":
				grow(t, disk, "b")
			case "flag":
				_ = force(t, disk) // the last start shows its effect
			case "plain":
				must.Do(t, recovery.Rearm(disk, "/data"))
			case "command":
				_, _, err := recovery.Recover(t.Context(), disk, "/data", restore.Options{})
				must.Do(t, err)
			case "move":
				must.Do(t, disk.Remove(savedState))
			case "0.9.0":
				nodetest.WriteFile(t, disk, savedState, nodetest.Snapshot(t))
			case "unknown-version":
				must.Do(t, datadir.ReplaceFile(disk, "/data", datadir.Forced, []byte("2")))
			}
		}

		want, left := recovery.ErrApplied, 2
		if acts {
			want, left = nil, 1
		}
		if err := force(t, disk); !errors.Is(err, want) || members(t, disk) != left {
			t.Errorf("%s: %v and %d members, want %v and %d", history, err, members(t, disk), want, left)
		}
	}
}

func TestInterruptedForceIsFinishedOnceAndKeepsEveryState(t *testing.T) {
	for cut, n := 1, 1; n >= cut-1; cut++ {
		disk := survivor(t, "b")
		must.Do(t, force(t, disk))
		first := contents(t, disk, "/data")[savedState]
		grow(t, disk, "c")
		must.Do(t, recovery.Rearm(disk, "/data"))

		n = 0
		err := force(t, vfs.NewFault(disk, func(op vfs.Op) error {
			if op.Kind.Changes() {
				n++
			}
			if n >= cut {
				return os.ErrDeadlineExceeded
			}
			return nil
		}))
		if err != nil {
			err = force(t, disk)
		}
		if members(t, disk) != 1 {
			t.Fatalf("cut at I/O %d: the next start did not finish the recovery: %v", cut, err)
		}

		files := contents(t, disk, "/data")
		if files["/data/before-recovery-1.db"] != first || slices.Contains([]string{"", first}, files[savedState]) {
			t.Fatalf("cut at I/O %d: the state before one of the recoveries is lost", cut)
		}
		grow(t, disk, "d")
		must.Do(t, disk.Remove(savedState))
		if err := force(t, disk); !errors.Is(err, recovery.ErrApplied) {
			t.Fatalf("cut at I/O %d: a later start returns %v, want ErrApplied", cut, err)
		}
	}
}
