package restore

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Begin starts a restore by writing the marker file datadir.Restoring. The data directory must hold
// neither a member nor files that Muster did not write.
func Begin(cfg *Config) error {
	if err := cfg.setDefaults(); err != nil {
		return err
	}
	lock, err := begin(cfg)
	if err != nil {
		return err
	}
	return lock.Close()
}

// begin is like Begin, and leaves the directory locked.
func begin(cfg *Config) (io.Closer, error) {
	err := checkUnused(cfg.FS, cfg.Dir)
	if errors.Is(err, os.ErrNotExist) {
		// Create the directory and the marker in one step, so that a crash cannot leave an empty
		// directory.
		fresh := filepath.Clean(cfg.Dir) + "." + datadir.Restoring
		if err = writeMarker(cfg.FS, fresh); err == nil {
			err = cfg.FS.Rename(fresh, cfg.Dir)
		}
	} else if _, noLock := cfg.FS.Stat(filepath.Join(cfg.Dir, datadir.Lock)); err == nil && noLock != nil {
		// No member has run here. As above, no file may appear before the marker.
		err = writeMarker(cfg.FS, cfg.Dir)
	}
	if err != nil {
		return nil, err
	}
	lock, err := datadir.Acquire(cfg.FS, cfg.Dir)
	if err != nil {
		return nil, err
	}
	// Check again, because a member may have run in the meantime.
	if err = checkUnused(cfg.FS, cfg.Dir); err == nil {
		err = writeMarker(cfg.FS, cfg.Dir)
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

// checkUnused returns an error unless a restore into dir would destroy nothing.
func checkUnused(fs vfs.FS, dir string) error {
	names, err := fs.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	const remedy = "restore into a new directory, or stop the member and move this one aside"
	switch {
	case datadir.Recovering(fs, dir):
		return fmt.Errorf("%w: %w", ErrDirInUse, datadir.CheckFinished(fs, dir))
	case datadir.HasMember(fs, dir) && !slices.Contains(names, datadir.Restoring):
		return fmt.Errorf("%s: %w: it holds a member's data; %s", dir, ErrDirInUse, remedy)
	}
	for _, name := range names {
		if rule, _ := datadir.RuleFor(name); rule.Restore == datadir.Refuse {
			return fmt.Errorf("%s: %w: it holds %q; %s", dir, ErrDirInUse, name, remedy)
		}
	}
	log, err := datadir.AcquireLog(fs, dir)
	return errors.Join(err, log.Close())
}

// checkSpace returns an error unless the disk has room for the given number of copies of the state,
// once the old log and checkpoints are gone.
func (j *job) checkSpace(copies int64) error {
	dir := j.Dir
	free, err := j.FS.Free(dir)
	for errors.Is(err, os.ErrNotExist) && filepath.Dir(dir) != dir {
		dir = filepath.Dir(dir)
		free, err = j.FS.Free(dir)
	}
	if err != nil {
		return nil //nolint:nilerr // the free space is unknown, so leave the verdict to the writes
	}
	need := copies * j.size
	for _, part := range []string{datadir.Log, datadir.Checkpoints} {
		files, _ := filesIn(j.FS, filepath.Join(j.Dir, part))
		for _, size := range files {
			need -= size
		}
	}
	if need > 0 && uint64(need) > free {
		return fmt.Errorf("%s: %w: %d more bytes are needed; free some space outside the data directory, or enlarge the disk", j.Dir, checkpoint.ErrNoSpace, uint64(need)-free)
	}
	return nil
}

func writeMarker(fs vfs.FS, dir string) error {
	err := vfs.EnsureDir(fs, dir)
	var f vfs.File
	if err == nil {
		f, err = fs.OpenFile(filepath.Join(dir, datadir.Restoring), os.O_CREATE|os.O_WRONLY, vfs.FilePerm)
	}
	if err == nil {
		err = errors.Join(f.Close(), fs.SyncDir(dir))
	}
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return nil
}

// clean applies one column of the rules to the entries of dir.
func clean(fs vfs.FS, dir string, column func(datadir.Rule) datadir.Action) error {
	names, err := fs.ReadDir(dir)
	for _, name := range names {
		rule, _ := datadir.RuleFor(name)
		switch path := filepath.Join(dir, name); column(rule) {
		case datadir.Remove:
			err = fs.Remove(path)
		case datadir.Empty:
			if _, err = fs.Stat(path); errors.Is(err, os.ErrNotExist) {
				err = fs.Remove(path) // a link to a lost disk
			} else {
				err = removeFiles(fs, path)
			}
		case datadir.Keep, datadir.Refuse:
		}
		if err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	return fs.SyncDir(dir)
}

// removeFiles removes the files in dir. Subdirectories are the operator's, and stay.
func removeFiles(fs vfs.FS, dir string) error {
	files, err := filesIn(fs, dir)
	for _, path := range slices.Sorted(maps.Keys(files)) {
		err = errors.Join(err, fs.Remove(path))
	}
	return err
}

// filesIn returns the sizes of the files in dir by path, except datadir.LogOwner. A missing
// directory counts as empty.
func filesIn(fs vfs.FS, dir string) (map[string]int64, error) {
	names, err := fs.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	files := map[string]int64{}
	for _, name := range names {
		path := filepath.Join(dir, name)
		if info, _ := fs.Stat(path); !info.IsDir && name != datadir.LogOwner {
			files[path] = info.Size
		}
	}
	return files, err
}
