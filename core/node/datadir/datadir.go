// Package datadir, which may change in any release, defines the names of the files in a member's
// data directory, and reads and writes the small ones. Writes are atomic: after a crash, a file has
// either its old or its new content. The log is managed by core/wal, and the checkpoints by
// core/checkpoint.
package datadir

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

// FirstPosition is the log index and term of a cluster's initial state. That state holds the
// initial membership and is identical on all initial members.
var FirstPosition = wal.Position{Index: 1, Term: 1}

// HasMember reports whether dir holds a member's log or checkpoints, or an unfinished recovery.
// Other contents, such as lost+found in the root of a volume, are ignored. Damaged files count, so
// that no new cluster is bootstrapped over them.
func HasMember(fs vfs.FS, dir string) bool {
	for _, part := range []string{Checkpoints, Log} {
		if names, err := fs.ReadDir(filepath.Join(dir, part)); err == nil && len(names) > 0 {
			return true
		}
	}
	return Recovering(fs, dir)
}

// ErrUnfinished means that the directory holds the marker file Restoring.
var ErrUnfinished = errors.New("the data directory is not ready for use")

// CheckFinished returns an error that wraps ErrUnfinished if a recovery, restore or import has
// begun in dir and has not finished.
func CheckFinished(fs vfs.FS, dir string) error {
	if Recovering(fs, dir) {
		return fmt.Errorf("%[1]s: %[2]w, because its recovery is unfinished: keep the directory, which holds all of the member's data, "+
			"and run %[3]s again", dir, ErrUnfinished,
			termescape.Command("muster ctl cluster recover --data-dir %s", termescape.ShellWord(dir)))
	}
	if _, err := fs.Stat(filepath.Join(dir, Restoring)); err == nil {
		return fmt.Errorf("%s: %w, because it holds an interrupted restore or import: run that command again", dir, ErrUnfinished)
	}
	return nil
}

// Recovering reports whether dir holds an unfinished recovery.
func Recovering(fs vfs.FS, dir string) bool {
	info, err := fs.Stat(filepath.Join(dir, Restoring))
	return err == nil && info.Size > 0
}

// Acquire locks dir, so that no other process uses it.
func Acquire(fs vfs.FS, dir string) (io.Closer, error) {
	lock, err := fs.Lock(filepath.Join(dir, Lock))
	if errors.Is(err, vfs.ErrLocked) {
		return nil, fmt.Errorf("data directory %s is in use by another process: %w", dir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot lock data directory %s: %w", dir, err)
	}
	return lock, nil
}

// InUse reports whether a process has locked dir. It creates no file.
func InUse(fs vfs.FS, dir string) bool {
	name := filepath.Join(dir, Lock)
	if _, err := fs.Stat(name); err != nil {
		return false
	}
	lock, err := fs.Lock(name)
	if err == nil {
		_ = lock.Close() // nothing was written
	}
	return errors.Is(err, vfs.ErrLocked)
}

// ErrBadCounter means that the file Starts is damaged.
var ErrBadCounter = errors.New("the file is damaged")

// CountStart increments the counter of how often the member has started. It returns the new count,
// shifted into the high bits. The member uses the result as the base for the IDs that it generates
// until it stops.
func CountStart(fs vfs.FS, dir string) (uint64, error) {
	name := filepath.Join(dir, Starts)
	b, err := ReadFile(fs, name)
	if err == nil && len(b) != 8 {
		err = fmt.Errorf("%w: it has %d bytes instead of 8", ErrBadCounter, len(b))
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		// Fail instead of restarting the count at 1, which would cause IDs to be reused.
		return 0, fmt.Errorf("start counter %s: %w", name, err)
	}
	n := uint64(1)
	if err == nil {
		n += binary.BigEndian.Uint64(b)
	}
	count := binary.BigEndian.AppendUint64(nil, n)
	err = ReplaceFile(fs, dir, Starts, count)
	if n > 1 && vfs.IsFull(err) {
		// On a full disk, overwrite the file in place. This is safe because a write of one sector
		// is atomic.
		err = overwrite(fs, name, count)
	}
	if err != nil {
		return 0, fmt.Errorf("start counter: %w", err)
	}
	return n << 40, nil
}

// DropBadCounter removes a damaged start counter. That is safe only when a new cluster begins.
func DropBadCounter(fs vfs.FS, dir string) error {
	name := filepath.Join(dir, Starts)
	if info, err := fs.Stat(name); err == nil && info.Size != 8 {
		return fs.Remove(name)
	}
	return nil
}

// overwrite rewrites a small file in place, which works on a full disk.
func overwrite(fs vfs.FS, name string, content []byte) error {
	f, err := fs.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(content, 0)
	return errors.Join(err, f.Sync(), f.Close())
}

// ReadFile returns the contents of a file.
func ReadFile(fs vfs.FS, name string) ([]byte, error) {
	f, err := fs.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(f)
	return b, errors.Join(err, f.Close())
}

// ReplaceFile atomically replaces a small file.
func ReplaceFile(fs vfs.FS, dir, name string, content []byte) error {
	return atomicfile.WriteFile(filepath.Join(dir, name), atomicfile.Options{FS: fs}, content)
}
