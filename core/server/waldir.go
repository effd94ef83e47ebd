package server

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/musterhq/muster/internal/vfs"
)

// placeLog has the log written to --wal-dir: a link in the data directory leads there. So
// a later start finds the log without being told, and nobody else has to know of it.
func (c *Config) placeLog() error {
	if _, err := os.Stat(filepath.Join(c.DataDir, "member")); c.WALDir == "" || err == nil {
		return nil // etcd's own directory is refused by whoever opens it, and left as it is
	}
	want, err := filepath.Abs(c.WALDir)
	if err != nil {
		return fmt.Errorf("--wal-dir: %w", err)
	}
	link := filepath.Join(c.DataDir, "log")
	has, err := os.Readlink(link)
	switch {
	case err == nil && has == want:
		return nil
	case err == nil:
		c.Logger.Warn(fmt.Sprintf("--wal-dir %s: no effect, as the log of %s is in %s: leave the flag out, or stop the member, move the log and correct the link %s", want, c.DataDir, has, link))
		return nil
	case !errors.Is(err, os.ErrNotExist):
		c.Logger.Warn(fmt.Sprintf("--wal-dir %s: no effect, as there is a log in %s already: leave the flag out, or stop the member and run `mkdir -p %s && mv %s/* %s && rmdir %s && ln -s %s %s`",
			want, link, want, link, want, link, want, link))
		return nil
	}
	if files, err := vfs.OS().ReadDir(want); err == nil && len(files) > 0 {
		return fmt.Errorf("--wal-dir %s: is not empty, and %s has no log there: choose another directory", want, c.DataDir)
	}
	for _, dir := range []string{want, c.DataDir} {
		if err := vfs.EnsureDir(vfs.OS(), dir); err != nil {
			return fmt.Errorf("--wal-dir: %w", err)
		}
	}
	if err := os.Symlink(want, link); err != nil {
		return fmt.Errorf("--wal-dir: %w", err)
	}
	return vfs.OS().SyncDir(c.DataDir)
}
