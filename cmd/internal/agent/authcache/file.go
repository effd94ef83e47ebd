package authcache

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"

	"github.com/musterhq/muster/internal/files/statefile"
)

// A file stores permissions on disk. Its first line holds the format and the SHA-256 of the JSON
// that follows.
type file struct {
	statefile.File
	format string // names the contents and their version
}

// newFile returns a file at path. If path is empty, nothing is stored.
func newFile(path, format string, log *slog.Logger) *file {
	return &file{format: format, File: statefile.File{
		Path: path, Log: log, Loss: "reads fail until the cluster is reachable",
		RemoveOutdated: true, // the old file may grant permissions that have since been revoked
	}}
}

func (f *file) header(body []byte) string { return fmt.Sprintf("%s %x", f.format, sha256.Sum256(body)) }

// load decodes the file into v and reports whether it succeeded. After a failure, v may be partly
// filled and must not be used.
func (f *file) load(v any) bool {
	return f.Load(func(data []byte) error {
		header, body, _ := bytes.Cut(data, []byte("\n"))
		if string(header) != f.header(body) {
			return errors.New("the checksum is wrong or the version is unknown")
		}
		return json.Unmarshal(body, v)
	}) == nil
}

// save replaces the contents of the file with v, unless they are unchanged. Err returns the result.
func (f *file) save(v any) {
	body, _ := json.Marshal(v) // the saved types always marshal
	_ = f.SaveIfChanged(fmt.Appendf(nil, "%s\n%s", f.header(body), body))
}
