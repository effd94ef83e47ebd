package authcache

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"sync/atomic"

	"github.com/musterhq/muster/internal/files/atomicfile"
)

// A File stores permissions on disk. Its first line holds the format and the SHA-256 of the JSON
// that follows. Calls of Load and Save must not overlap; Err is safe for concurrent use.
type File struct {
	path, format string
	log          *slog.Logger
	saved        []byte // the JSON on disk, or nil if unknown
	err          atomic.Pointer[error]
}

// NewFile returns a File at path. Format names the contents and their version. If path is empty,
// nothing is stored.
func NewFile(path, format string, log *slog.Logger) *File {
	return &File{path: path, format: format, log: log}
}

func (f *File) header(body []byte) string { return fmt.Sprintf("%s %x", f.format, sha256.Sum256(body)) }

// Load decodes the file into v and reports whether it succeeded. After a failure, v may be partly
// filled and must not be used.
func (f *File) Load(v any) bool {
	data, err := os.ReadFile(f.path)
	if f.path == "" || errors.Is(err, fs.ErrNotExist) {
		return false
	}
	header, body, _ := bytes.Cut(data, []byte("\n"))
	if err == nil && (string(header) != f.header(body) || json.Unmarshal(body, v) != nil) {
		err = errors.New("the file is damaged or has an unknown version")
	}
	if err != nil {
		f.log.Warn("cannot load the stored permissions; reads will fail until the cluster is reachable", "file", f.path, "error", err)
		return false
	}
	f.saved = body
	return true
}

// Save replaces the contents of the file with v, unless they are unchanged. If the write fails,
// Save removes the old file, which may grant permissions that have since been revoked.
func (f *File) Save(v any) {
	body, err := json.Marshal(v)
	if f.path == "" || err == nil && bytes.Equal(body, f.saved) {
		return
	}
	if err == nil {
		err = atomicfile.Replace(f.path, func(w io.Writer) error {
			_, err := fmt.Fprintf(w, "%s\n%s", f.header(body), body)
			return err
		})
	}
	if f.saved = body; err != nil {
		f.saved = nil
		if removeErr := os.RemoveAll(f.path); f.Err() == nil {
			f.log.Warn("cannot save the permissions; after a restart, reads will fail until the cluster is reachable", "file", f.path, "error", errors.Join(err, removeErr))
		}
	}
	f.err.Store(&err)
}

// Err returns the error of the last write, or nil.
func (f *File) Err() error {
	if err := f.err.Load(); err != nil {
		return *err
	}
	return nil
}
