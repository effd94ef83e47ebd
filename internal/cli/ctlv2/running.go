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
	"github.com/musterhq/muster/internal/vfs"
)

// copyTries is how often the directory of a running member is copied. It keeps its last two checkpoints and the log back to the
// older one, so a copy is useless only if two were taken meanwhile.
const copyTries = 3

// runningState is what a member has on disk while it runs, and so all that it has acknowledged. It is read from a copy beside the backup,
// as after a crash: the end of the log may be torn there.
func runningState(ctx context.Context, from, beside string) (state *machine.View, err error) {
	for range copyTries {
		if state, err = copiedState(ctx, from, beside); err == nil || ctx.Err() != nil {
			return state, err
		}
	}
	return nil, fmt.Errorf("copy of %s, whose member runs: %w", from, err)
}

func copiedState(ctx context.Context, from, beside string) (_ *machine.View, err error) {
	dir, err := os.MkdirTemp(beside, "backup-*.tmp")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	// The checkpoints first: the log, which comes after them, reaches back far enough.
	for _, part := range []string{"", datadir.Checkpoints, datadir.Log} {
		if err := copyFiles(filepath.Join(from, part), filepath.Join(dir, part)); err != nil {
			return nil, err
		}
	}
	return node.StoppedState(ctx, vfs.OS(), dir)
}

// copyFiles copies the files in a directory, but for the lock and what is being written under another name. One that goes meanwhile
// isn't needed any more.
func copyFiles(from, to string) error {
	files, err := os.ReadDir(from) // the log may be a link to --wal-dir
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
