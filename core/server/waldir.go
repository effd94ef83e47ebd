package server

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/process/config"
)

// linkWALDir implements --wal-dir with a symbolic link in the data directory. Later starts then
// find the log without the flag, and no other code needs to know its location.
func (c *Config) linkWALDir() error {
	if _, err := os.Stat(filepath.Join(c.DataDir, "member")); c.WALDir == "" || err == nil {
		return nil // leave an etcd data directory untouched; the node rejects it
	}
	want, err := filepath.Abs(c.WALDir)
	if err != nil {
		return fmt.Errorf("--wal-dir: %w", err)
	}
	link := filepath.Join(c.DataDir, "log")
	files, _ := vfs.OS().ReadDir(want) // it may not exist yet
	has, err := os.Readlink(link)
	switch {
	case err == nil && has == want:
		return nil
	case err == nil:
		c.Logger.Warn(fmt.Sprintf("--wal-dir %s: no effect, because the data directory %s already keeps its log in %s: remove the flag, or stop the member, move the log and update the symbolic link %s", want, c.DataDir, has, link))
		return nil
	case !errors.Is(err, os.ErrNotExist) && len(files) > 0: // do not advise overwriting another log
		c.Logger.Warn(fmt.Sprintf("--wal-dir %s: no effect, because %s already holds a log: remove the flag",
			want, link))
		return nil
	case !errors.Is(err, os.ErrNotExist):
		c.Logger.Warn(fmt.Sprintf("--wal-dir %s: no effect, because %s already holds a log: remove the flag, or stop the member and run `mkdir -p %s && mv %s/* %s && rmdir %s && ln -s %s %s`",
			want, link, want, link, want, link, want, link))
		return nil
	}
	if len(files) > 0 {
		return config.Invalid(fmt.Errorf("--wal-dir %s: the directory is not empty "+
			"and does not belong to the data directory %s: "+
			"choose another directory, or, if the data directory was lost, see %s", want, c.DataDir, node.Runbook))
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
