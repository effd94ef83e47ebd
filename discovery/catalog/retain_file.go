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
	"github.com/musterhq/muster/internal/files/atomicfile"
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
	// Hosts is keyed by node name. Release 0.3.0 ignores it.
	Hosts map[string]retainedHost `json:"hosts,omitempty"`
}

type retainedHost struct {
	Addr  string    `json:"addr"`
	Since time.Time `json:"since"`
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
	// The field saved is set once the file has been written. The fields count and history then hold
	// the number of services and hosts, and the history ID, at the last write.
	saved   bool
	count   int
	history string
}

// save writes the file if the set of retained services and hosts has changed. It removes the file
// if nothing is retained.
func (f *retainedFile) save() {
	c, s := f.catalog, f.catalog.Snapshot()
	if c.cfg.File == "" || s == nil {
		return
	}
	retained := s.retainedServices()
	hosts := map[string]retainedHost{}
	for node, h := range s.hosts.all() {
		if !h.RetainedSince.IsZero() {
			hosts[node] = retainedHost{h.Addr, h.RetainedSince.UTC()}
		}
	}
	count := len(retained) + len(hosts)
	if f.saved && f.count == count && f.history == s.history {
		return
	}
	path := c.cfg.File + retainedSuffix
	var err error
	if count > 0 {
		err = atomicfile.Replace(path, func(w io.Writer) error { return json.NewEncoder(w).Encode(encodeRetained(retained, hosts)) })
	} else if err = os.Remove(path); errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	f.saved, f.count, f.history = err == nil, count, s.history
	if err == nil {
		c.retainErr.Store(nil)
		return
	}
	err = fmt.Errorf("%s is not up to date (%w): check the disk", path, err)
	if c.retainErr.Swap(&err) == nil {
		c.logger.Warn("cannot save the retained instances", "error", err)
	}
}

func encodeRetained(views []*ServiceView, hosts map[string]retainedHost) retainedRecord {
	r := retainedRecord{Version: retainedVersion, Hosts: hosts}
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
	var views []*ServiceView
	r, err := readRetained(path)
	if err == nil {
		views, err = r.decodeServices()
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.c.logger.Warn("cannot read the file of retained instances; ignoring it", "file", path, "error", err)
	}
	for _, v := range views {
		for _, i := range v.Instances {
			m.b.retain(i, notAfterNow(v.RetainedSince), rev)
		}
	}
	for node, h := range r.Hosts {
		if err == nil && validateHost(node, h.Addr) == nil {
			m.b.retainHost(node, Host{Addr: h.Addr}, notAfterNow(h.Since))
		}
	}
}

// notAfterNow corrects a saved time that is in the future because the clock was set back.
func notAfterNow(t time.Time) time.Time {
	if now := time.Now(); t.After(now) {
		return now
	}
	return t
}

func readRetained(path string) (r retainedRecord, err error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(data, &r); err != nil {
		return r, err
	}
	if r.Version != retainedVersion {
		return r, fmt.Errorf("unknown version %d", r.Version)
	}
	return r, nil
}

func (r retainedRecord) decodeServices() (views []*ServiceView, err error) {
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
