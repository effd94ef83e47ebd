package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

// LogOwner is a file beside a log that is kept outside its data directory. Its three lines hold the
// format version, and the inode number and path of the data directory that last used the log. If it
// is empty, any directory that links to the log may take it over.
const LogOwner = "data-dir"

const logOwnerVersion = "1"

// ErrSharedLog means that a data directory links to a log that may belong to another one.
var ErrSharedLog = errors.New("a copy of a data directory must not write to the original's --wal-dir")

// A LogLock is a data directory's right to write to the log to which it has a symbolic link. A copy
// of the directory has the same link, and only the existence of the original tells it from a
// directory that was moved to another file system.
//
// The lock of a log inside its data directory is nil, and its methods do nothing.
type LogLock struct {
	self logOwner
	log  string    // the target of the link
	held io.Closer // nil if the file system cannot lock a directory
}

// A logOwner identifies a data directory. Device numbers are left out, because a reboot may change
// them.
type logOwner struct {
	inode uint64
	path  string
}

// AcquireLog locks the log of dir for a member. It changes no file, and returns ErrSharedLog if dir
// is a copy whose original still uses the log.
func AcquireLog(fs vfs.FS, dir string) (*LogLock, error) {
	link := filepath.Join(dir, Log)
	if fs != vfs.OS() || !isLink(link) {
		return nil, nil
	}
	log, err := resolve(link)
	if err != nil {
		return nil, nil //nolint:nilerr // the log's disk is lost, which its reader reports
	}
	path, err := resolve(dir)
	if err != nil {
		return nil, err
	}

	l := &LogLock{self: logOwner{inodeOf(path), path}, log: log}
	if original := l.findOriginal(); original != "" {
		if l.wasReplacedBy(original) {
			return nil, fmt.Errorf("%w: %s links to the log in %s, which %s has taken over; "+
				"find the log that this directory last used, and run %s", ErrSharedLog, path, log, original,
				termescape.Command("ln -sfn /PATH/TO/THAT/LOG %s", termescape.ShellWord(filepath.Join(path, Log))))
		}
		unlink := termescape.Command("rm %s", termescape.ShellWord(filepath.Join(original, Log)))
		return nil, l.refuse("belongs to "+original,
			fmt.Sprintf("if the member in %s has stopped, and this directory replaces it for good, run %s",
				original, unlink))
	}
	// The original may be out of sight, as in another container.
	if l.held, err = lockDir(log); errors.Is(err, vfs.ErrLocked) {
		return nil, l.refuse("another process is using", "if this directory replaces that process's, stop the process")
	}
	return l, nil
}

// AcquireLogToErase is like AcquireLog for a recovery. If no owner is recorded, it also refuses a
// directory that looks like a copy, although no original is in sight.
func AcquireLogToErase(fs vfs.FS, dir string) (*LogLock, error) {
	l, err := AcquireLog(fs, dir)
	if l == nil {
		return nil, err
	}
	if _, err := os.Stat(l.ownerFile()); err == nil || !l.hasFiles() || !l.linkIsNew(l.self.path) {
		return l, nil
	}
	err = l.refuse("was last used before that link was made", "if this directory is the original, or was moved, run "+
		termescape.Command("touch %s", termescape.ShellWord(l.ownerFile())))
	return nil, errors.Join(err, l.Close())
}

// Claim records the data directory as the owner of the log. A failure is only logged, because a
// member must start on a full disk.
func (l *LogLock) Claim(log *slog.Logger) {
	if l == nil || !l.hasFiles() { // the record alone would count as a member's data
		return
	}
	if owner, _ := l.readOwner(); owner == l.self {
		return
	}
	record := fmt.Appendf(nil, "%s\n%d\n%s\n", logOwnerVersion, l.self.inode, l.self.path)
	// The member's user must be able to read what a recovery by root has written.
	if err := atomicfile.WriteFile(l.ownerFile(), atomicfile.Options{Mode: 0o644}, record); err != nil && log != nil {
		log.Warn("cannot record which data directory owns --wal-dir; the next start tries again", "error", err)
	}
}

// Close releases the lock.
func (l *LogLock) Close() error {
	if l == nil || l.held == nil {
		return nil
	}
	return l.held.Close()
}

func (l *LogLock) refuse(why, otherwise string) error {
	link := termescape.ShellWord(filepath.Join(l.self.path, Log))
	return fmt.Errorf("%w: %s links to the log in %s, which %s; to give it a log of its own, run %s; %s",
		ErrSharedLog, l.self.path, l.log, why,
		termescape.Command("rm %s && cp -a %s %[1]s", link, termescape.ShellWord(l.log)), otherwise)
}

// findOriginal returns another data directory that has a better right to the log, or "".
func (l *LogLock) findOriginal() string {
	owner, err := l.readOwner()
	switch {
	case !l.hasFiles():
		return ""
	case errors.Is(err, os.ErrNotExist) && l.linkIsNew(l.self.path):
		// Release 0.9.0 and earlier recorded no owner.
		return l.findSharer(l.self.path, func(dir string) bool { return !l.linkIsNew(dir) })
	case err != nil:
		return ""
	}

	isOwner := func(dir string) bool { return inodeOf(dir) == owner.inode }
	switch {
	case l.isSharer(owner.path) && (isOwner(owner.path) || !isOwner(l.self.path)):
		return owner.path
	case isOwner(l.self.path):
		return ""
	}
	// The original may have been renamed since it last ran.
	return cmp.Or(l.findSharer(owner.path, isOwner), l.findSharer(l.self.path, isOwner))
}

// wasReplacedBy reports whether dir was linked to the log, and started, after this directory last
// ran. The log is then another member's, as when a replacement reuses the path of --wal-dir.
func (l *LogLock) wasReplacedBy(dir string) bool {
	own, errOwn := os.Stat(filepath.Join(l.self.path, Starts))
	other, errOther := os.Stat(filepath.Join(dir, Starts))
	linked := changeTime(filepath.Join(dir, Log))
	return errOwn == nil && errOther == nil && linked.After(own.ModTime()) && !linked.After(other.ModTime())
}

// isSharer reports whether dir is another data directory with the same log.
func (l *LogLock) isSharer(dir string) bool {
	return sameFile(filepath.Join(dir, Log), l.log) && !sameFile(dir, l.self.path)
}

// findSharer returns the first matching sibling of path that has the same log, or "".
func (l *LogLock) findSharer(path string, match func(dir string) bool) string {
	parent := filepath.Dir(path)
	names, _ := vfs.OS().ReadDir(parent) // what cannot be read is no evidence
	for _, name := range names {
		if dir := filepath.Join(parent, name); isLink(filepath.Join(dir, Log)) && l.isSharer(dir) && match(dir) {
			return dir
		}
	}
	return ""
}

// linkIsNew reports whether the link in dir was made after the member last started. No copy keeps
// the change time of the link, whereas renaming the directory does.
func (l *LogLock) linkIsNew(dir string) bool {
	made := changeTime(filepath.Join(dir, Log))
	return slices.ContainsFunc([]string{filepath.Join(dir, Starts), l.log}, func(rewrittenAtStart string) bool {
		info, err := os.Stat(rewrittenAtStart)
		return err == nil && made.After(info.ModTime())
	})
}

func (l *LogLock) hasFiles() bool {
	names, _ := vfs.OS().ReadDir(l.log)
	return len(names) > 0
}

func (l *LogLock) ownerFile() string { return filepath.Join(l.log, LogOwner) }

func (l *LogLock) readOwner() (logOwner, error) {
	b, err := os.ReadFile(l.ownerFile())
	if err != nil {
		return logOwner{}, err
	}
	lines := strings.SplitN(strings.TrimSuffix(string(b), "\n"), "\n", 3)
	if len(lines) != 3 || lines[0] != logOwnerVersion {
		return logOwner{}, errors.New("the file names no owner")
	}
	inode, err := strconv.ParseUint(lines[1], 10, 64)
	return logOwner{inode, lines[2]}, err
}

// resolve returns the absolute form of path, without symbolic links.
func resolve(path string) (string, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(path)
}

func isLink(path string) bool {
	_, err := os.Readlink(path)
	return err == nil
}

func sameFile(a, b string) bool {
	x, errA := os.Stat(a)
	y, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(x, y)
}
