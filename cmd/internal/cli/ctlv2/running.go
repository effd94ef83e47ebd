package ctlv2

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/vfs"
)

// copyTries is the number of attempts to copy a running member's directory. The member keeps its
// last two checkpoints and all log entries since the older one. An attempt therefore fails only if
// the member takes two checkpoints while the files are being copied.
const copyTries = 3

// runningState returns the on-disk state of a running member, which includes every acknowledged
// write. It copies the data directory to a temporary directory under parent. It then runs crash
// recovery on the copy, because the end of the log may be torn.
func runningState(ctx context.Context, from, parent string) (state *machine.View, err error) {
	for range copyTries {
		if state, err = copiedState(from, parent); err == nil || ctx.Err() != nil {
			return state, err
		}
	}
	return nil, fmt.Errorf("cannot copy data directory %s while its member is running: %w", from, err)
}

func copiedState(from, parent string) (_ *machine.View, err error) {
	dir, err := os.MkdirTemp(parent, "backup-*.tmp")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	// Copy the checkpoints before the log, so that the copied log continues from them.
	for _, part := range []string{"", datadir.Checkpoints, datadir.Log} {
		if err := copyFiles(filepath.Join(from, part), filepath.Join(dir, part)); err != nil {
			return nil, err
		}
	}
	return node.StoppedState(vfs.OS(), dir)
}

// copyFiles copies the regular files of a directory, except the lock and temporary files. A file
// that disappears during the copy is no longer needed and is skipped.
func copyFiles(from, to string) error {
	// ReadDir follows symbolic links. That matters because the log directory may be a link to
	// --wal-dir.
	files, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(to, vfs.DirPerm); err != nil {
		return err
	}
	for _, f := range files {
		if !f.Type().IsRegular() || f.Name() == datadir.Lock || strings.HasSuffix(f.Name(), ".tmp") {
			continue
		}
		if err := copyFile(filepath.Join(from, f.Name()), filepath.Join(to, f.Name())); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY|os.O_EXCL, vfs.FilePerm)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}
