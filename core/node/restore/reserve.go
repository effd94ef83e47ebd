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
	j, err := prepare(cfg, Options{})
	if err != nil {
		return nil, err
	}
	before, err := j.FS.ReadDir(j.Dir)
	created := errors.Is(err, os.ErrNotExist)
	if err := Begin(&j.Config); err != nil {
		return nil, err
	}
	if slices.Contains(before, datadir.Restoring) {
		// The files of the interrupted restore are not this caller's to remove.
		return func() error { return nil }, nil
	}
	return func() error { return abandon(&j.Config, before, created) }, nil
}

// abandon removes the files of an incomplete restore, the marker last. The directory had the
// entries in before.
func abandon(cfg *Config, before []string, removeDir bool) error {
	path := func(name string) string { return filepath.Join(cfg.Dir, name) }
	if _, err := cfg.FS.Stat(path(datadir.Restoring)); err != nil {
		return nil //nolint:nilerr // the restore is complete
	}
	lock, err := datadir.Acquire(cfg.FS, cfg.Dir)
	if err != nil {
		return err
	}
	err = errors.Join(removeFiles(cfg.FS, path(datadir.Log)), removeFiles(cfg.FS, path(datadir.Checkpoints)), lock.Close())
	for _, name := range []string{datadir.Log, datadir.Checkpoints, datadir.Lock, datadir.Restoring} {
		if err != nil || slices.Contains(before, name) {
			continue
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
