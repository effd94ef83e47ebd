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
	"time"

	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/sdk"
)

const stateVersion = 1

// bootTime is how long a host may take to define its services after a reboot.
const bootTime = 2 * time.Minute

// fileState describes the rendered file that is currently installed. This state is kept across
// reloads. If Config.StateDir is set, it is also kept across restarts.
type fileState struct {
	record
	file statefile.File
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
	// Lists holds the instances that were used to render the file, keyed by query. Rev is the
	// revision at which they were read.
	Lists map[string][]instance `json:"lists"`
	Rev   int64                 `json:"rev"`
	// Dropped holds the instances that recent renderings have stopped listing, keyed by query.
	Dropped map[string][]droppedInstance `json:"dropped,omitempty"`
	// Rebooting holds the queries whose lists were kept because this host shuts down or starts.
	Rebooting map[string]bool `json:"rebooting,omitempty"`
	// History is the history ID that Rev belongs to, or empty if it is unknown.
	History string `json:"history,omitempty"`
	// Remote holds the query results from other data centres that were used to render the file. It
	// is keyed by query.
	Remote map[string]json.RawMessage `json:"remote,omitempty"`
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

func loadState(dir, dest string, logger *slog.Logger) *fileState {
	m := &fileState{record: record{Version: stateVersion}}
	if dir == "" {
		return m
	}
	m.file = statefile.File{
		Path: filepath.Join(dir, fmt.Sprintf("template-%.8x.json", sha256.Sum256([]byte(dest)))),
		Loss: dest + " is rendered as if for the first time", Log: logger,
	}
	var r record
	if err := m.file.Load(r.decode); err == nil {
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

func (r *record) decode(data []byte) error {
	err := json.Unmarshal(data, r)
	if err == nil && r.Version != stateVersion {
		err = fmt.Errorf("format version %d is unknown", r.Version)
	}
	return err
}

// save writes the state file. If that fails, it only sets saveErr. A full disk under the state
// directory must not stop updates to the rendered file, which may be a load balancer's
// configuration.
func (m *fileState) save() {
	if m.file.Path == "" {
		return
	}
	data, err := json.Marshal(m.record)
	if err == nil {
		err = m.file.SaveIfChanged(data)
	}
	m.saveErr = err
}

// otherHistory reports whether two history IDs are both known and differ.
func otherHistory(a, b string) bool { return a != "" && b != "" && a != b }
