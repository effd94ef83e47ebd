package cachefile

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync/atomic"
	"time"
)

const (
	// ConfirmEvery is how often the time in an unchanged cache file is updated. After a crash, the
	// data looks older than it is by at most that interval.
	ConfirmEvery = time.Minute
	// checkRate limits the reads that look for damage, in bytes per second.
	checkRate = 32 << 10
	// asideSuffix is appended to the name of an unusable file to move it out of the way.
	asideSuffix = ".unusable"
)

// CheckEvery returns how often to look for damage in files of the given total size.
func CheckEvery(size int64) time.Duration {
	return max(ConfirmEvery, time.Duration(size/checkRate)*time.Second)
}

// A Monitor handles and reports the failures of a base file and its journal, whatever they contain.
// After Load has returned, its methods are safe for concurrent use.
type Monitor struct {
	Path string // of the base file
	Log  *slog.Logger

	readErr  error  // why a file was moved aside
	unusable string // the former name of that file
	writeErr atomic.Pointer[error]
}

// Load calls read, which reads both files, and reports whether that has succeeded. It moves an
// unusable file aside. If that is the journal, it calls read again, because the base alone is a
// complete earlier state with its own time.
func (m *Monitor) Load(read func() error) bool {
	err, journal := read(), m.Path+JournalSuffix
	if _, ok := errors.AsType[journalError](err); ok && os.Rename(journal, journal+asideSuffix) == nil {
		m.readErr, m.unusable = err, journal
		m.Log.Warn("the cache file's journal is unusable; moving it aside", "file", journal, "now", journal+asideSuffix, "error", err)
		err = read()
	}
	switch {
	case err == nil, errors.Is(err, fs.ErrNotExist):
	case errors.Is(err, ErrUnusable):
		m.readErr, m.unusable = err, m.Path
		m.Log.Warn("the cache file is unusable; moving it aside", "file", m.Path, "now", m.Path+asideSuffix, "error", err)
		if err := m.setAside(); err != nil {
			m.Log.Warn("cannot move the cache file aside; it will be overwritten", "file", m.Path, "error", err)
		}
	default:
		m.Log.Warn("cannot read the cache file", "file", m.Path, "error", err)
		m.writeErr.Store(&err) // report the error until a write replaces the file
	}
	return err == nil
}

// setAside renames the base file and removes the journal, which is of no use without it.
func (m *Monitor) setAside() error {
	err := os.Rename(m.Path, m.Path+asideSuffix)
	if removeErr := os.Remove(m.Path + JournalSuffix); !errors.Is(removeErr, fs.ErrNotExist) {
		err = cmp.Or(err, removeErr)
	}
	return err
}

// Wrote records the result of a write. It logs the first of a series of failures, and its end.
func (m *Monitor) Wrote(err error) {
	if err == nil {
		if m.writeErr.Swap(nil) != nil {
			m.Log.Info("the cache file is writable again", "file", m.Path)
		}
	} else if m.writeErr.Swap(&err) == nil {
		m.Log.Warn("cannot write the cache file; after a restart during a store outage, cached data would be stale or missing", "file", m.Path, "error", err)
	}
}

// WriteErr returns why the last write failed, or nil.
func (m *Monitor) WriteErr() error {
	if err := m.writeErr.Load(); err != nil {
		return *err
	}
	return nil
}

// Problem returns a one-line error with a remedy, or nil. A file that Load has moved aside is
// reported until the operator deletes it.
func (m *Monitor) Problem() error {
	if err := m.WriteErr(); err != nil {
		return fmt.Errorf("%s is not up to date (%w), so after a restart during a store outage, cached data would be stale or missing: check the disk", m.Path, err)
	}
	if m.readErr != nil {
		if _, err := os.Lstat(m.unusable + asideSuffix); err == nil {
			return fmt.Errorf("%s was unusable at startup and has been renamed (%w): check the disk, then delete %s", m.unusable, m.readErr, m.unusable+asideSuffix)
		}
	}
	return nil
}
