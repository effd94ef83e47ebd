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

	"github.com/musterhq/muster/internal/wholefile"
)

const memoryVersion = 1

// memory is what a worker knows about the installed file. It outlives reloads and, with a state folder, restarts.
type memory struct {
	record
	path   string
	logger *slog.Logger
	saved  []byte
}

type record struct {
	Version   int  `json:"version"`
	Rendered  bool `json:"rendered"`
	ReloadDue bool `json:"reload_due"`
	// Lists are the instances that the file was rendered with, by query, at revision Rev.
	Lists map[string][]instance `json:"lists"`
	Rev   int64                 `json:"rev"`
}

func loadMemory(dir, dest string, logger *slog.Logger) *memory {
	m := &memory{record: record{Version: memoryVersion}, logger: logger}
	if dir == "" {
		return m
	}
	m.path = filepath.Join(dir, fmt.Sprintf("template-%.8x.json", sha256.Sum256([]byte(dest))))
	var r record
	data, err := os.ReadFile(m.path)
	if err == nil {
		err = json.Unmarshal(data, &r)
	}
	if err == nil && r.Version != memoryVersion {
		err = fmt.Errorf("format version %d is unknown", r.Version)
	}
	if err == nil {
		m.record, m.saved = r, data
	} else if !errors.Is(err, fs.ErrNotExist) {
		logger.Warn("a template's state is unreadable and will be replaced", "file", m.path, "error", err)
	}
	return m
}

// save only logs a failure: a full state disk must not keep a load balancer's configuration from being updated.
func (m *memory) save() {
	if m.path == "" {
		return
	}
	data, err := json.Marshal(m.record)
	if err == nil && !bytes.Equal(data, m.saved) {
		err = wholefile.Replace(m.path, func(w io.Writer) error {
			_, err := w.Write(data)
			return err
		})
	}
	if err != nil {
		m.logger.Warn("a template's state can't be saved, so a restart will forget it", "file", m.path, "error", err)
		return
	}
	m.saved = data
}
