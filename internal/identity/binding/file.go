package binding

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/musterhq/muster/internal/files/statefile"
)

const fileVersion = 1

// record is the content of Config.File.
type record struct {
	Version int `json:"binding"`
	Identity
	Endpoints
	Provisional bool `json:"provisional,omitzero"`
}

func (r *record) decode(data []byte) error {
	switch err := json.Unmarshal(data, r); {
	case err != nil:
		return err
	case r.Version != fileVersion:
		return fmt.Errorf("unknown version %d", r.Version)
	case !r.Identity.Known():
		return errors.New("the file does not identify a cluster")
	}
	return nil
}

// load reads the file and returns the identity in it. It moves an unusable file aside.
func (b *Binding) load() Identity {
	b.file = statefile.File{
		Path: b.cfg.File, Suffix: statefile.Unusable, Log: b.cfg.Logger,
		Loss: "the cluster is chosen again (check that it is the right one)",
	}
	var r record
	if b.file.Load(r.decode) != nil {
		return Identity{}
	}
	b.mu.provisional = r.Provisional
	b.restore(r.Endpoints)
	return r.Identity
}

// saveLocked writes the file if its content has changed.
func (b *Binding) saveLocked() {
	id := b.epoch.Load().Identity
	if b.cfg.File == "" || !id.Known() {
		return
	}
	data, _ := json.Marshal(record{fileVersion, id, b.endpointsLocked(), b.mu.provisional}) // a record always marshals
	_ = b.file.SaveIfChanged(append(data, '\n'))                                            // Monitor retries, and Status reports the error
}

func (b *Binding) fileErrorsLocked() (errs []error) {
	for _, problem := range b.file.Problems() {
		errs = append(errs, errors.New(problem))
	}
	if err := b.file.Err(); err != nil {
		errs = append(errs, fmt.Errorf("%s cannot be written (%w), so a restart may choose another cluster: check the disk", b.cfg.File, err))
	}
	return errs
}
