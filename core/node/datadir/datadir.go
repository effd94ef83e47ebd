// Package datadir names the contents of a member's data directory, and reads and writes its small files atomically: a
// crash leaves the old content or the new. core/wal owns the log, and core/checkpoint the checkpoints.
package datadir

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/atomicfile"
	"github.com/musterhq/muster/internal/vfs"
)

// What stands in a data directory.
const (
	Lock        = "lock"        // held by the running process
	Starts      = "starts"      // how often this directory was opened: makes ids unique across restarts
	Log         = "log"         // core/wal
	Checkpoints = "checkpoints" // core/checkpoint

	// Restoring is there from before anything else of a restore is in the directory until all is: a member that was started
	// meanwhile would find nothing, and found a cluster of its own.
	Restoring = "restoring"
	// BeforeRecovery has all that was in a recovered directory before, as a snapshot.
	BeforeRecovery = "before-recovery.db"

	// Importing is what an import writes down of etcd's data before it restores that.
	Importing = "import.tmp"

	Founder = "founder" // this member has founded its cluster alone; if it isn't empty, it says whose member this one is instead
	Claims  = "claims"  // which host runs as which added member
	Joiner  = "joiner"  // what a joiner calls itself until its log is there
)

// FirstPosition is where every founding member starts: index 1 holds the initial members, which all of them write alike.
var FirstPosition = wal.Position{Index: 1, Term: 1}

// HasMember reports whether a member has run in a directory, or was made there from a snapshot. What else may lie in one, as lost+found
// does in a volume's root, is no member.
func HasMember(fs vfs.FS, dir string) bool {
	for _, part := range []string{Checkpoints, Log} {
		if names, err := fs.ReadDir(filepath.Join(dir, part)); err == nil && len(names) > 0 {
			return true
		}
	}
	return false
}

// CountStart raises and returns the start counter, shifted to where it forms
// the upper part of ids.
func CountStart(fs vfs.FS, dir string) (uint64, error) {
	name := filepath.Join(dir, Starts)
	b, err := ReadFile(fs, name)
	if err == nil && len(b) != 8 {
		err = fmt.Errorf("it has %d bytes instead of 8", len(b))
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		// Counting from 1 again would give ids out a second time.
		return 0, fmt.Errorf("start counter %s: %w", name, err)
	}
	n := uint64(1)
	if err == nil {
		n += binary.BigEndian.Uint64(b)
	}
	count := binary.BigEndian.AppendUint64(nil, n)
	err = ReplaceFile(fs, dir, Starts, count)
	if n > 1 && vfs.IsFull(err) {
		err = overwrite(fs, name, count) // one sector: a crash leaves the old count or this one
	}
	if err != nil {
		return 0, fmt.Errorf("start counter: %w", err)
	}
	return n << 40, nil
}

// overwrite changes a small file where it is: that takes no room on a full disk.
func overwrite(fs vfs.FS, name string, content []byte) error {
	f, err := fs.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(content, 0)
	return errors.Join(err, f.Sync(), f.Close())
}

// ReadFile reads a small file whole.
func ReadFile(fs vfs.FS, name string) ([]byte, error) {
	f, err := fs.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(f)
	return b, errors.Join(err, f.Close())
}

// ReplaceFile writes a small file such that a crash leaves the old one or the new one.
func ReplaceFile(fs vfs.FS, dir, name string, content []byte) error {
	return atomicfile.WriteFile(filepath.Join(dir, name), atomicfile.Options{FS: fs}, content)
}
