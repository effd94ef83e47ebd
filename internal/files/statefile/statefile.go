// Package statefile reads and writes the small files in which a program keeps state across
// restarts. Every such file follows one rule: if it cannot be read or decoded, it is renamed and
// reported, and the program continues without it. A file of an unknown version counts as damaged.
//
// A [File] leaves the encoding to its user. A [Table] is a File that holds a JSON map.
package statefile

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync/atomic"

	"github.com/musterhq/muster/internal/files/atomicfile"
)

// One of these suffixes is appended to the name of a file that is set aside.
const (
	Damaged  = ".damaged"
	Unusable = ".unusable"
)

// A File is one state file. Err and Problems are safe for concurrent use; calls of the other
// methods must not overlap.
type File struct {
	// Path is the file's location. If it is empty, nothing is loaded or saved.
	Path string
	// Loss says what follows if the file is lost, such as "some services may have to register
	// again". It is part of every message about the file.
	Loss string
	// Log receives a message when the file is set aside, and when writes begin to fail. It is
	// required if Path is set.
	Log *slog.Logger
	// Suffix is appended to the name of a damaged file. The default is Damaged.
	Suffix string
	// RemoveOutdated makes a failed write remove the file. Set it if outdated state is worse than
	// none.
	RemoveOutdated bool

	stored [sha256.Size]byte // the digest of the content on disk, or zero if that is unknown
	err    atomic.Pointer[error]
}

// Load passes the file's content to decode, and returns nil if that succeeds. If there is no file,
// the error matches [fs.ErrNotExist]. After any other error, Load has set the file aside and logged
// the cause, so the caller only has to discard what decode has produced.
func (f *File) Load(decode func(data []byte) error) error {
	if f.Path == "" {
		return fs.ErrNotExist
	}
	f.stored = [sha256.Size]byte{}
	data, err := os.ReadFile(f.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err == nil {
		err = decode(data)
	}
	if err == nil {
		f.stored = sha256.Sum256(data)
		return nil
	}
	if renameErr := os.Rename(f.Path, f.aside()); renameErr != nil {
		f.Log.Error("cannot rename a damaged state file; ignoring it", "file", f.Path, "cause", err, "effect", f.Loss, "error", renameErr)
	} else {
		f.Log.Error("renamed a damaged state file; continuing without it", "file", f.Path, "kept_as", f.aside(), "cause", err, "effect", f.Loss)
	}
	return err
}

func (f *File) aside() string { return f.Path + cmp.Or(f.Suffix, Damaged) }

// Save replaces the file atomically and durably. Only the file's owner can read it.
func (f *File) Save(data []byte) error {
	if f.Path == "" {
		return nil
	}
	err := atomicfile.WriteFile(f.Path, atomicfile.Options{}, data)
	if err != nil && f.RemoveOutdated {
		err = errors.Join(err, remove(f.Path))
	}
	if f.record(err) == nil {
		f.stored = sha256.Sum256(data)
	}
	return err
}

// SaveIfChanged is like Save, but does nothing if the file was last loaded or saved with the same
// content.
func (f *File) SaveIfChanged(data []byte) error {
	if f.Path == "" || sha256.Sum256(data) == f.stored {
		return nil
	}
	return f.Save(data)
}

// Remove deletes the file if it exists. It counts as a write.
func (f *File) Remove() error {
	if f.Path == "" {
		return nil
	}
	return f.record(remove(f.Path))
}

func remove(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// record keeps and returns the result of a write. Writes are retried, so it logs only the first of
// a series of failures.
func (f *File) record(err error) error {
	if err != nil && f.Err() == nil {
		f.Log.Error("cannot write a state file", "file", f.Path, "effect_of_restart", f.Loss, "error", err)
	}
	f.stored = [sha256.Size]byte{}
	f.err.Store(&err)
	return err
}

// Err returns the error of the last write, or nil.
func (f *File) Err() error {
	if err := f.err.Load(); err != nil {
		return *err
	}
	return nil
}

// Problems returns a one-line message for as long as a damaged version of the file exists, even if
// an earlier process has set it aside.
func (f *File) Problems() []string {
	if f.Path == "" {
		return nil
	}
	if _, err := os.Lstat(f.aside()); err != nil {
		return nil
	}
	return []string{fmt.Sprintf("%s was damaged and has been renamed, so %s: delete %s to clear this message", f.Path, f.Loss, f.aside())}
}
