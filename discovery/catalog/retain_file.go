package catalog

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/atomicfile"
)

const (
	// retainedSuffix is appended to Config.File to name the file that keeps retained instances
	// across restarts. The file exists only while instances are retained.
	retainedSuffix  = ".retained"
	retainedVersion = 1
)

type retainedRecord struct {
	Version  int               `json:"retained"`
	Services []retainedService `json:"services"`
}

type retainedService struct {
	NS        string             `json:"ns"`
	Name      string             `json:"name"`
	Since     time.Time          `json:"since"`
	Instances []retainedInstance `json:"instances"`
}

type retainedInstance struct {
	ID       string          `json:"id"`
	Instance json.RawMessage `json:"instance"`
	Health   json.RawMessage `json:"health,omitempty"`
	Suspect  bool            `json:"suspect,omitempty"`
}

// retainedFile writes the file of retained instances.
type retainedFile struct {
	catalog *Catalog
	// The field saved is set once the file has been written. The fields services and history then
	// hold the number of services and the history ID at the last write.
	saved    bool
	services int
	history  string
}

// save writes the file if the set of retained services has changed. It removes the file if no
// services are retained.
func (f *retainedFile) save() {
	c, s := f.catalog, f.catalog.Snapshot()
	if c.cfg.File == "" || s == nil {
		return
	}
	var retained []*ServiceView
	for _, v := range s.services.all() {
		if !v.RetainedSince.IsZero() {
			retained = append(retained, v)
		}
	}
	if f.saved && f.services == len(retained) && f.history == s.history {
		return
	}
	path := c.cfg.File + retainedSuffix
	var err error
	if len(retained) > 0 {
		err = atomicfile.Replace(path, func(w io.Writer) error { return json.NewEncoder(w).Encode(encodeRetained(retained)) })
	} else if err = os.Remove(path); errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	f.saved, f.services, f.history = err == nil, len(retained), s.history
	if err == nil {
		c.retainErr.Store(nil)
		return
	}
	err = fmt.Errorf("%s is not up to date (%w): check the disk", path, err)
	if c.retainErr.Swap(&err) == nil {
		c.logger.Warn("cannot save the retained instances", "error", err)
	}
}

func encodeRetained(views []*ServiceView) retainedRecord {
	r := retainedRecord{Version: retainedVersion}
	for _, v := range views {
		service := retainedService{NS: v.NS, Name: v.Name, Since: v.RetainedSince.UTC()}
		for _, i := range v.Instances {
			stored := retainedInstance{ID: i.Instance.ID, Instance: i.Instance.Encode(), Suspect: i.Suspect}
			if i.Health != nil {
				stored.Health = i.Health.Encode()
			}
			service.Instances = append(service.Instances, stored)
		}
		r.Services = append(r.Services, service)
	}
	return r
}

// loadRetained reads the file of retained instances and adds them to the snapshot loaded from
// Config.File.
func (m *mirror) loadRetained(rev int64) {
	if m.c.cfg.File == "" {
		return
	}
	path := m.c.cfg.File + retainedSuffix
	views, err := readRetained(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.c.logger.Warn("cannot read the file of retained instances; ignoring it", "file", path, "error", err)
	}
	now := time.Now()
	for _, v := range views {
		if v.RetainedSince.After(now) { // the clock was set back
			v.RetainedSince = now
		}
		m.retain(v, v.RetainedSince, rev)
	}
}

func readRetained(path string) ([]*ServiceView, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var r retainedRecord
	if err := json.Unmarshal(data, &r); err != nil {
		return nil, err
	}
	if r.Version != retainedVersion {
		return nil, fmt.Errorf("unknown version %d", r.Version)
	}
	var views []*ServiceView
	for _, service := range r.Services {
		if service.Since.IsZero() || service.NS == "" {
			return nil, fmt.Errorf("the entry of service %q is incomplete", service.Name)
		}
		v := &ServiceView{NS: service.NS, Name: service.Name, RetainedSince: service.Since}
		for _, stored := range service.Instances {
			ref := discovery.Ref{NS: v.NS, Svc: v.Name, ID: stored.ID}
			i := &InstanceView{Suspect: stored.Suspect}
			if i.Instance, err = discovery.DecodeInstance(ref, stored.Instance); err != nil {
				return nil, err
			}
			if stored.Health != nil {
				h, err := discovery.DecodeHealth(ref, stored.Health)
				if err != nil {
					return nil, err
				}
				i.Health = &h
			}
			v.Instances = append(v.Instances, i)
		}
		views = append(views, v)
	}
	return views, nil
}
