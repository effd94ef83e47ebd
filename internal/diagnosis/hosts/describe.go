package hosts

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// A Summary describes a host in the inspection API and in the output of commands. Fields whose
// value is unknown are omitted.
type Summary struct {
	Name  string           `json:"name"`
	State hostrecord.State `json:"state"`
	// Silent is as in Host.
	Silent bool `json:"silent,omitempty"`
	// Recorded is false if the host is known only through its instances.
	Recorded bool `json:"recorded"`
	// Malformed says why the host's record cannot be decoded.
	Malformed   string    `json:"malformed,omitempty"`
	Address     string    `json:"address,omitempty"`
	Release     string    `json:"release,omitempty"`
	Follow      string    `json:"follow,omitempty"` // as in hostrecord.Host
	Since       time.Time `json:"since,omitzero"`   // when the host entered its state
	LastContact time.Time `json:"last_contact,omitzero"`
	Started     time.Time `json:"started,omitzero"` // when the agent's process started
	Stopped     time.Time `json:"stopped,omitzero"`
	Revoked     time.Time `json:"revoked,omitzero"` // when the host's identity was revoked
	Services    []string  `json:"services"`
	// MoreServices counts the services that the record omits and that have no instance now.
	MoreServices int                  `json:"more_services,omitempty"`
	Instances    int                  `json:"instances"`
	Serving      int                  `json:"serving"`
	Problems     []hostrecord.Problem `json:"problems"`
	Override     *Override            `json:"override,omitempty"`
}

// An Override is the drain or maintenance of a host.
type Override struct {
	Admin  string    `json:"admin"`
	By     string    `json:"by,omitempty"`
	Reason string    `json:"reason,omitempty"`
	Until  time.Time `json:"until,omitzero"`
}

// An Instance describes one instance of a host.
type Instance struct {
	Service string `json:"service"`
	ID      string `json:"id"`
	Status  string `json:"status"`
	Serving bool   `json:"serving"`
	Worker  bool   `json:"worker,omitempty"`
	Output  string `json:"output,omitempty"`
}

// Summarize describes h. The argument override is the value of the host's override key, or nil.
func (h *Host) Summarize(override []byte) Summary {
	s := Summary{Name: h.Name, State: h.State, Address: h.Address(), Services: h.Services(), Instances: len(h.Instances), Problems: []hostrecord.Problem{}}
	s.Silent = h.Silent
	for _, v := range h.Instances {
		if v.Serving {
			s.Serving++
		}
	}
	if override != nil {
		// Like the registry, treat an undecodable override as one that stops traffic.
		o, _ := registry.DecodeOverride(registry.Ref{ID: h.Name}, override)
		s.Override = &Override{Admin: o.Admin, By: clip.After(o.By, maxText), Reason: clip.After(o.Reason, maxText)}
		if o.UntilUnix > 0 {
			s.Override.Until = encodable(time.Unix(o.UntilUnix, 0))
		}
	}
	if h.Err != nil {
		s.Malformed = clip.After(h.Err.Error(), maxText)
	}
	r := h.Record
	if r == nil {
		return s
	}
	s.Recorded, s.Release, s.Started, s.Stopped, s.Revoked = true, r.Release, r.Started, r.Stopped, h.Revoked
	s.Follow = r.Follow
	s.Problems, s.MoreServices = append(s.Problems, r.Problems...), max(0, len(r.Services)+r.MoreServices-len(s.Services))
	switch h.State {
	case hostrecord.Up:
		s.Since = r.Joined
	case hostrecord.Lost:
		s.Since, s.LastContact = r.Lost, r.LastContact
	case hostrecord.Left:
		s.Since, s.LastContact = r.Left, r.Left
	}
	return s
}

// Describe returns h's instances. As in the registry's HTTP API, the status is derived from the
// keys that the caller may read, and is unknown if the instance is out of traffic for another
// reason.
func (s Source) Describe(h *Host) []Instance {
	may := func(key string) bool { return s.Readable == nil || s.Readable(interval.Point([]byte(key))) }
	list := make([]Instance, 0, len(h.Instances))
	for _, v := range h.Instances {
		ref, health, override := v.Instance.Ref(), v.Health, v.Override
		if !may(ref.HealthKey()) {
			health = nil
		}
		if !may(ref.OverrideKey()) || !may(registry.NodeOverrideKey(h.Name)) {
			override = nil
		}
		status := registry.Effective(&v.Instance, health, override, v.Suspect && may(registry.SuspectMark))
		if status.Serving() && !v.Status.Serving() {
			status = registry.StatusUnknown
		}
		in := Instance{Service: hostrecord.ServiceName(ref.NS, ref.Svc), ID: ref.ID, Status: status.String(), Serving: v.Serving, Worker: v.Instance.Worker}
		if health != nil {
			in.Output = health.Reason
		}
		list = append(list, in)
	}
	return list
}

// LastContact estimates when a lease was last renewed, from the seconds that the leader says are
// left of its TTL. It returns the zero time if the lease is overdue or the leader has extended it.
func LastContact(now time.Time, ttl, remaining int64) time.Time {
	if remaining <= 0 || remaining > ttl {
		return time.Time{}
	}
	return now.Add(-time.Duration(ttl-remaining) * time.Second).UTC().Truncate(time.Second)
}

// These limits are well above what an agent writes. They keep a record from another writer from
// inflating every response that shows it.
const (
	maxName     = 255
	maxText     = 2048
	maxServices = 256
	maxProblems = 32
)

// sanitize bounds the size of a decoded record, and removes the times that JSON cannot encode.
func sanitize(record any) {
	switch r := record.(type) {
	case *hostrecord.Vanished:
		r.Since = encodable(r.Since)
		r.Instance, r.Node = clip.After(r.Instance, maxName), clip.After(r.Node, maxName)
		r.OriginalName, r.Addr, r.Tags = "", "", nil // only the console's search uses these
	case *hostrecord.Host:
		r.Addr, r.Release = clip.After(r.Addr, maxName), clip.After(r.Release, maxName)
		r.Process, r.Follow = clip.After(r.Process, maxName), clip.After(r.Follow, maxName)
		for _, t := range []*time.Time{&r.Joined, &r.Started, &r.Stopped, &r.Left, &r.Lost, &r.LastContact} {
			*t = encodable(*t)
		}
		services, problems := r.Services, r.Problems
		r.Services, r.Problems, r.MoreServices = nil, nil, max(0, r.MoreServices)+max(0, len(services)-maxServices)
		for _, name := range services[:min(len(services), maxServices)] {
			r.Services = append(r.Services, clip.After(name, maxName))
		}
		isUnlisted := func(name string) bool { return !slices.Contains(r.Services, name) }
		r.Recovered = slices.DeleteFunc(r.Recovered, isUnlisted)
		for _, p := range problems[:min(len(problems), maxProblems)] {
			r.Problems = append(r.Problems, hostrecord.Problem{
				Part: clip.After(p.Part, maxName), Text: clip.After(p.Text, maxText), Since: encodable(p.Since),
			})
		}
	}
}

// encodable returns t in UTC, or the zero time if encoding/json would reject its year.
func encodable(t time.Time) time.Time {
	if t = t.UTC(); t.Year() < 1 || t.Year() > 9999 {
		return time.Time{}
	}
	return t
}
