package recovery

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/files/vfs"
)

// --force-new-cluster acts once, until the member starts without it. A flag that was left in the
// settings would otherwise drop the members that have joined since, and split the cluster.
//
// The file datadir.Forced has one of the contents below, which begin with the format's version.
// Releases up to 0.9.0 leave only datadir.BeforeRecovery. That file therefore shows that the flag has
// acted, unless datadir.Forced accounts for it.
const (
	// markApplied means that a recovery has finished, or the member has started with the flag, and
	// that it has not started without the flag since.
	markApplied = "1 applied"
	// markSaving means that a recovery has begun, and is not known to have finished.
	markSaving = "1 saving"
	// markUnset means that the member last started without the flag. It is followed by the digest of
	// the datadir.BeforeRecovery that it had then.
	markUnset = "1 unset "
)

// ErrApplied means that --force-new-cluster has acted, and the member has not started without it since.
var ErrApplied = errors.New("the flag was already applied at an earlier start")

// Force is like [Recover], for a member that starts with --force-new-cluster. Later calls return
// ErrApplied until [Rearm] is called. That holds too after ErrAlone and node.ErrNoMember, with which the
// member may start.
func Force(ctx context.Context, fs vfs.FS, dir string, opts restore.Options) (s Survivor, revision int64, err error) {
	mark, err := readMark(fs, dir)
	if err != nil {
		return s, 0, err
	}

	if hasActed(fs, dir, mark) && !datadir.Recovering(fs, dir) {
		err = ErrApplied
	} else {
		s, revision, err = Recover(ctx, fs, dir, opts)
	}

	starts := err == nil || errors.Is(err, ErrApplied) || errors.Is(err, ErrAlone) || errors.Is(err, node.ErrNoMember)
	if starts && mark != markApplied {
		if err := recordApplied(fs, dir); err != nil {
			return s, 0, fmt.Errorf("cannot record that the flag has acted: %w", err)
		}
	}
	return s, revision, err
}

// hasActed interprets a mark. An unknown one counts as applied, because that drops no member.
func hasActed(fs vfs.FS, dir, mark string) bool {
	switch saved := digestOfSaved(fs, dir); {
	case mark == markSaving:
		return false
	case mark == "" || strings.HasPrefix(mark, markUnset):
		return saved != "" && mark != markUnset+saved
	}
	return true
}

func recordApplied(fs vfs.FS, dir string) error {
	if _, err := fs.Stat(filepath.Join(dir, "member")); err == nil {
		return nil // leave an etcd data directory untouched; the node rejects it
	}
	if err := vfs.EnsureDir(fs, dir); err != nil {
		return err
	}
	lock, err := datadir.Acquire(fs, dir)
	if err != nil {
		return err
	}
	return errors.Join(datadir.ReplaceFile(fs, dir, datadir.Forced, []byte(markApplied)), lock.Close())
}

// recordSaving keeps the snapshot of a recovery that is interrupted from counting as a finished one.
func recordSaving(fs vfs.FS, dir string) error {
	if mark, err := readMark(fs, dir); err != nil || mark == markApplied {
		return err
	}
	return datadir.ReplaceFile(fs, dir, datadir.Forced, []byte(markSaving))
}

// Rearm records that the member has started without --force-new-cluster, so that [Force] acts again.
// The caller must have locked dir.
func Rearm(fs vfs.FS, dir string) error {
	mark, err := readMark(fs, dir)
	saved := digestOfSaved(fs, dir)
	if err != nil || (mark == "" && saved == "") || mark == markUnset+saved {
		return err
	}
	return datadir.ReplaceFile(fs, dir, datadir.Forced, []byte(markUnset+saved))
}

// readMark returns the content of datadir.Forced, or "" if there is no such file.
func readMark(fs vfs.FS, dir string) (string, error) {
	mark, err := datadir.ReadFile(fs, filepath.Join(dir, datadir.Forced))
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	return string(mark), err
}

// digestOfSaved identifies datadir.BeforeRecovery by the digest with which a snapshot ends. It returns ""
// only if there is no such file.
func digestOfSaved(fs vfs.FS, dir string) string {
	path := filepath.Join(dir, datadir.BeforeRecovery)
	info, err := fs.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return ""
	}

	digest := make([]byte, sha256.Size)
	if f, err := fs.OpenFile(path, os.O_RDONLY, 0); err == nil {
		defer f.Close()
		_, _ = f.ReadAt(digest, max(info.Size-sha256.Size, 0)) // an unreadable file counts too
	}
	return fmt.Sprintf("%x", digest)
}
