package restore

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/musterhq/muster/core/node/datadir"
)

// Reserve checks cfg and begins a restore, so that mistakes are found before a long download. The
// function that it returns puts the directory back as it was, unless a restore has completed there.
func Reserve(cfg Config) (release func() error, err error) {
	if _, err := prepare(&cfg, new(Options)); err != nil {
		return nil, err
	}
	names, err := cfg.FS.ReadDir(cfg.Dir)
	created := errors.Is(err, os.ErrNotExist)
	if err := Begin(&cfg); err != nil {
		return nil, err
	}
	if slices.Contains(names, datadir.Restoring) {
		// The files of the interrupted restore or recovery are not this caller's to remove.
		return func() error { return nil }, nil
	}
	return func() error { return abandon(&cfg, created) }, nil
}

// abandon removes the files of an incomplete restore, the marker last.
func abandon(cfg *Config, removeDir bool) error {
	path := func(name string) string { return filepath.Join(cfg.Dir, name) }
	if _, err := cfg.FS.Stat(path(datadir.Restoring)); err != nil {
		return nil //nolint:nilerr // the restore is complete
	}
	lock, err := cfg.FS.Lock(path(datadir.Lock))
	if err != nil {
		return err
	}
	err = errors.Join(removeFiles(cfg.FS, path(datadir.Log)), removeFiles(cfg.FS, path(datadir.Checkpoints)), lock.Close())
	for _, name := range []string{datadir.Log, datadir.Checkpoints, datadir.Lock, datadir.Restoring} {
		if err != nil {
			return err
		}
		if err = cfg.FS.Remove(path(name)); errors.Is(err, os.ErrNotExist) {
			err = nil
		}
	}
	if err == nil && removeDir {
		err = cfg.FS.Remove(cfg.Dir)
	}
	return err
}
