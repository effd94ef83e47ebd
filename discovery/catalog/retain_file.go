package catalog

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/registry"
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
	// Hosts is keyed by node name.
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

// A retainedFile keeps what a whole snapshot retains across restarts.
type retainedFile struct {
	statefile.File
	// saved is set once the file has been written. count and history then hold the number of
	// services and hosts, and the history ID, at the last write.
	saved   bool
	count   int
	history string
}

// newRetainedFile returns the file that belongs to Config.File. If that is empty, it stores
// nothing.
func newRetainedFile(cacheFile string, log *slog.Logger) *retainedFile {
	f := &retainedFile{Loss: "the instances from before the cluster's restore may be missing", Log: log}
	if cacheFile != "" {
		f.Path = cacheFile + retainedSuffix
	}
	return f
}

// save writes the file if the set of services and hosts that s retains has changed. It removes the
// file if there are none. s may be nil.
func (f *retainedFile) save(s *Snapshot) {
	if f.Path == "" || s == nil {
		return
	}
	retained, hosts := s.retainedServices(), map[string]retainedHost{}
	for node, h := range s.hosts.all() {
		if !h.RetainedSince.IsZero() {
			hosts[node] = retainedHost{h.Addr, h.RetainedSince.UTC()}
		}
	}
	count := len(retained) + len(hosts)
	if f.saved && f.count == count && f.history == s.history {
		return
	}
	f.count, f.history = count, s.history
	if count == 0 {
		f.saved = f.Remove() == nil
		return
	}
	data, _ := json.Marshal(encodeRetained(retained, hosts)) // cannot fail for these types and times
	f.saved = f.Save(append(data, '\n')) == nil
}

// problem returns the file's part of FileError.
func (f *retainedFile) problem() (err error) {
	if err = f.Err(); err != nil {
		err = fmt.Errorf("%s is not up to date (%w): check the disk", f.Path, err)
	}
	for _, text := range f.Problems() {
		err = errors.Join(err, errors.New(text))
	}
	return err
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

// load adds the file's content to the snapshot that b builds from Config.File.
func (f *retainedFile) load(b *builder, rev int64) {
	var (
		r     retainedRecord
		views []*ServiceView
	)
	err := f.Load(func(data []byte) (err error) {
		if err = json.Unmarshal(data, &r); err == nil {
			views, err = r.decodeServices()
		}
		return err
	})
	if err != nil {
		return
	}
	for _, v := range views {
		for _, i := range v.Instances {
			b.retain(i, notAfterNow(v.RetainedSince), rev)
		}
	}
	for node, h := range r.Hosts {
		if validateHost(node, h.Addr) == nil {
			b.retainHost(node, Host{Addr: h.Addr}, notAfterNow(h.Since))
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

func (r retainedRecord) decodeServices() (views []*ServiceView, err error) {
	if r.Version != retainedVersion {
		return nil, fmt.Errorf("unknown version %d", r.Version)
	}
	for _, service := range r.Services {
		if service.Since.IsZero() || service.NS == "" {
			return nil, fmt.Errorf("the entry of service %q is incomplete", service.Name)
		}
		v := &ServiceView{NS: service.NS, Name: service.Name, RetainedSince: service.Since}
		for _, stored := range service.Instances {
			ref := registry.Ref{NS: v.NS, Svc: v.Name, ID: stored.ID}
			i := &InstanceView{Suspect: stored.Suspect}
			if i.Instance, err = registry.DecodeInstance(ref, stored.Instance); err != nil {
				return nil, err
			}
			if stored.Health != nil {
				h, err := registry.DecodeHealth(ref, stored.Health)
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
