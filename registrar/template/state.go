package template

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
	"path/filepath"

	"github.com/musterhq/muster/internal/atomicfile"
	"github.com/musterhq/muster/sdk"
)

const stateVersion = 1

// fileState describes the installed file. It survives reloads and, with Config.StateDir, restarts.
type fileState struct {
	record
	path  string
	saved []byte
	// saveErr is the result of the last save.
	saveErr error
	// keys holds the keys that the file was rendered with. They may be secret, and are not saved.
	keys map[span][]sdk.KV
}

type record struct {
	Version   int  `json:"version"`
	Rendered  bool `json:"rendered"`
	ReloadDue bool `json:"reload_due"`
	// Lists are the instances that the file was rendered with, by query, at revision Rev.
	Lists map[string][]instance `json:"lists"`
	Rev   int64                 `json:"rev"`
	// History is the history ID that Rev belongs to, or empty if it is unknown.
	History string `json:"history,omitempty"`
	// Remote has the results from other data centres that the file was rendered with, by query.
	Remote map[string]json.RawMessage `json:"remote,omitempty"`
}

func loadState(dir, dest string, logger *slog.Logger) *fileState {
	m := &fileState{record: record{Version: stateVersion}}
	if dir == "" {
		return m
	}
	m.path = filepath.Join(dir, fmt.Sprintf("template-%.8x.json", sha256.Sum256([]byte(dest))))
	var r record
	data, err := os.ReadFile(m.path)
	if err == nil {
		err = json.Unmarshal(data, &r)
	}
	if err == nil && r.Version != stateVersion {
		err = fmt.Errorf("format version %d is unknown", r.Version)
	}
	if err == nil {
		m.record, m.saved = r, data
	} else if !errors.Is(err, fs.ErrNotExist) {
		logger.Warn("cannot read a template's state file; it will be replaced", "file", m.path, "error", err)
		_, err = os.Stat(dest)
		m.ReloadDue = err == nil // the lost state may have had a reload pending
	}
	return m
}

// save writes the state file. On failure it only sets saveErr, because the rendered file, such as a
// load balancer's configuration, must still be updated when the state directory's disk is full.
func (m *fileState) save() {
	if m.path == "" {
		return
	}
	data, err := json.Marshal(m.record)
	if err == nil && !bytes.Equal(data, m.saved) {
		err = atomicfile.Replace(m.path, func(w io.Writer) error {
			_, err := w.Write(data)
			return err
		})
	}
	if m.saveErr = err; err == nil {
		m.saved = data
	}
}

// otherHistory reports whether two history IDs are both known and differ.
func otherHistory(a, b string) bool { return a != "" && b != "" && a != b }
