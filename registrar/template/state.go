package template

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/sdk"
)

// The versions of a state file.
const (
	stateVersion   = 1
	patchedVersion = 2 // the record has a Patch in place of its results
)

// bootTime is how long a host may take to define its services after a reboot.
const bootTime = 2 * time.Minute

// fileState describes the rendered file that is currently installed. This state is kept across
// reloads. If Config.StateDir is set, it is also kept across restarts.
type fileState struct {
	record
	file statefile.File
	base baseFile
	// encoded is how the results are saved, or nil if they have changed since the last save.
	encoded *encodedResults
	// bootEnds is when the instances that the previous process kept for a reboot must have returned.
	bootEnds time.Time
	// saveErr is the error from the last save, or nil if it succeeded.
	saveErr error
	// keys holds the key-value pairs that were used to render the file. They may be secret, so they
	// are not saved.
	keys map[span][]sdk.KV
}

type record struct {
	Version   int  `json:"version"`
	Rendered  bool `json:"rendered"`
	ReloadDue bool `json:"reload_due"`
	results
	// Patch is set only in the file.
	Patch *patch `json:"patch,omitempty"`
	// Rev is the revision at which the results were read.
	Rev int64 `json:"rev"`
	// Rebooting holds the queries whose lists were kept because this host shuts down or starts.
	Rebooting map[string]bool `json:"rebooting,omitempty"`
	// History is the history ID that Rev belongs to, or empty if it is unknown.
	History string `json:"history,omitempty"`
	// EmptyKeys holds the required keys that were blank in the last rendering that had content.
	EmptyKeys []string `json:"empty_keys,omitempty"`
	// LostOwner is set while the file has an owner or group that locks out its former reader.
	LostOwner *ownerChange `json:"lost_owner,omitempty"`
	// Committed is set only while the file may hold an offer, because it can contain secrets.
	Committed *committedFile `json:"committed,omitempty"`
	// Accepted is set only until the command has succeeded, because it can contain secrets.
	Accepted *acceptedFile `json:"accepted,omitempty"`
	// Rejected is set while the command rejects the template's output.
	Rejected *rejection `json:"rejected,omitempty"`
	// Edits holds the edits of the input that the command has not accepted, up to the revision
	// KeysRev. Both are kept only for a file that shares its command.
	Edits   []edit `json:"edits,omitempty"`
	KeysRev int64  `json:"keys_rev,omitempty"`
}

// results holds the part of a record that grows with the registry. Each map is keyed by query.
type results struct {
	// Lists holds the instances that were used to render the file.
	Lists map[string][]instance `json:"lists"`
	// Dropped holds the instances that recent renderings have stopped listing.
	Dropped map[string][]droppedInstance `json:"dropped,omitempty"`
	// Remote holds the query results from other data centres that were used to render the file.
	Remote map[string]json.RawMessage `json:"remote,omitempty"`
}

func loadState(dir, dest string, logger *slog.Logger) *fileState {
	m := &fileState{Version: stateVersion}
	if dir == "" {
		return m
	}
	m.file = statefile.File{
		Path: filepath.Join(dir, fmt.Sprintf("template-%.8x.json", sha256.Sum256([]byte(dest)))),
		Loss: dest + " is rendered as if for the first time", Log: logger,
	}
	m.base.stem = strings.TrimSuffix(m.file.Path, "json")
	var r record
	if err := m.file.Load(func(data []byte) error { return r.decode(data, &m.base) }); err == nil {
		m.record = r
		if len(r.Rebooting) > 0 {
			m.bootEnds = time.Now().Add(bootTime)
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		_, err = os.Stat(dest)
		// If the rendered file exists, run the reload command, because the unreadable state may
		// have recorded a pending reload.
		m.ReloadDue = err == nil
	}
	return m
}

func (r *record) decode(data []byte, base *baseFile) error {
	if err := json.Unmarshal(data, r); err != nil || r.Version == stateVersion {
		return err
	}
	if r.Version != patchedVersion || r.Patch == nil {
		return fmt.Errorf("format version %d is unknown", r.Version)
	}

	data, err := base.apply(r.Patch)
	if err != nil {
		return err
	}
	r.Version, r.Patch = stateVersion, nil
	return json.Unmarshal(data, &r.results)
}

func (m *fileState) setResults(r results) { m.results, m.encoded = r, nil }

// save writes the state file. If that fails, it only sets saveErr. A full disk under the state
// directory must not stop updates to the rendered file, which may be a load balancer's
// configuration.
func (m *fileState) save() {
	if m.file.Path == "" {
		return
	}
	if m.encoded == nil {
		if m.encoded, m.saveErr = m.base.encode(m.results); m.saveErr != nil {
			return
		}
	}

	r := m.record
	if r.Patch = m.encoded.patch; r.Patch != nil {
		r.Version, r.results = patchedVersion, results{}
	}
	data, err := json.Marshal(r)
	if err == nil {
		err = m.file.SaveIfChanged(data)
	}
	m.saveErr = err
	if err == nil {
		m.base.noteSaved(r.Patch)
	}
}

// otherHistory reports whether two history IDs are both known and differ.
func otherHistory(a, b string) bool { return a != "" && b != "" && a != b }
