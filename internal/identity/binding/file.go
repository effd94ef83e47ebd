package binding

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/musterhq/muster/internal/files/atomicfile"
)

const (
	fileVersion = 1
	// asideSuffix is appended to the name of a file that cannot be used.
	asideSuffix = ".unusable"
)

// record is the content of Config.File.
type record struct {
	Version int `json:"binding"`
	Identity
	Endpoints
	Provisional bool `json:"provisional,omitzero"`
}

// load reads the file and returns the identity in it. It moves an unusable file aside.
func (b *Binding) load() Identity {
	if b.cfg.File == "" {
		return Identity{}
	}
	data, err := os.ReadFile(b.cfg.File)
	if errors.Is(err, fs.ErrNotExist) {
		return Identity{}
	}
	var r record
	if err == nil {
		err = json.Unmarshal(data, &r)
	}
	switch {
	case err != nil:
	case r.Version != fileVersion:
		err = fmt.Errorf("unknown version %d", r.Version)
	case !r.Identity.Known():
		err = errors.New("the file does not identify a cluster")
	default:
		b.mu.saved, b.mu.provisional = data, r.Provisional
		b.restore(r.Endpoints)
		return r.Identity
	}
	b.mu.readErr = errors.Join(err, os.Rename(b.cfg.File, b.cfg.File+asideSuffix))
	b.cfg.Logger.Warn("cannot use the file that records the chosen cluster; choosing the cluster again", "file", b.cfg.File, "error", b.mu.readErr)
	return Identity{}
}

// saveLocked writes the file if its content has changed.
func (b *Binding) saveLocked() {
	id := b.epoch.Load().Identity
	if b.cfg.File == "" || !id.Known() {
		return
	}
	data, err := json.Marshal(record{fileVersion, id, b.endpointsLocked(), b.mu.provisional})
	if data = append(data, '\n'); err == nil && !bytes.Equal(data, b.mu.saved) {
		err = atomicfile.Replace(b.cfg.File, func(w io.Writer) error {
			_, err := w.Write(data)
			return err
		})
	}
	if err == nil {
		b.mu.saved = data
	} else if b.mu.writeErr == nil {
		b.cfg.Logger.Warn("cannot write the file that records the chosen cluster", "file", b.cfg.File, "error", err)
	}
	b.mu.writeErr = err
}

func (b *Binding) fileErrorsLocked() (errs []error) {
	if b.mu.readErr != nil {
		aside := b.cfg.File + asideSuffix
		if _, err := os.Lstat(aside); err == nil {
			errs = append(errs, fmt.Errorf("%s was unusable (%w), so the cluster was chosen again: check that the right cluster was chosen, then delete %s",
				b.cfg.File, b.mu.readErr, aside))
		}
	}
	if b.mu.writeErr != nil {
		errs = append(errs, fmt.Errorf("%s cannot be written (%w), so a restart may choose another cluster: check the disk", b.cfg.File, b.mu.writeErr))
	}
	return errs
}
