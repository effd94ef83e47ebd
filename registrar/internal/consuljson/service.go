package consuljson

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"

	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar"
)

// Service is a service definition. After decoding it has an ID, and all its checks are in Checks
// with their CheckID set. A round trip through JSON leaves it unchanged.
type Service struct {
	ID, Name, Namespace, Address string             `json:",omitempty"`
	Port                         uint16             `json:",omitempty"`
	Ports                        []consuldef.Port   `json:",omitempty"`
	Tags                         []string           `json:",omitempty"`
	Meta                         map[string]string  `json:",omitempty"`
	TaggedAddresses              map[string]address `json:",omitempty"`
	Weights                      weights            `json:",omitzero"`
	EnableTagOverride            bool               `json:",omitempty"`
	SocketPath                   string             `json:",omitempty"`
	Locality                     consuldef.Locality `json:",omitzero"`
	Check, Checks                many[Check]        `json:",omitempty"`
}

type address struct {
	Address string
	Port    uint16
}

type weights struct{ Passing, Warning uint16 }

// PortSuffix forms the key under which the port of a tagged address is stored. For example, the
// port of the address "wan" is stored under "wan:port". Without that key, the port is that of
// the instance's first endpoint.
const PortSuffix = ":port"

// UnmarshalJSON implements json.Unmarshaler.
func (s *Service) UnmarshalJSON(data []byte) error {
	if err := decodeFields(data, s, "token"); err != nil {
		return err
	}
	s.normalize()
	return nil
}

// A fileService is a service in a configuration file. There Consul numbers the field "check" after
// "checks", whereas its API numbers it first.
type fileService Service

// UnmarshalJSON implements json.Unmarshaler.
func (s *fileService) UnmarshalJSON(data []byte) error {
	if err := decodeFields(data, s, "token"); err != nil {
		return err
	}
	s.Check, s.Checks = nil, append(s.Checks, s.Check...)
	(*Service)(s).normalize()
	return nil
}

// normalize sets the default IDs and moves all checks to Checks.
func (s *Service) normalize() {
	s.ID = cmp.Or(s.ID, s.Name)
	s.Check, s.Checks = nil, slices.DeleteFunc(append(s.Check, s.Checks...), func(c Check) bool { return reflect.ValueOf(c).IsZero() })
	for i := range s.Checks {
		c, id := &s.Checks[i], "service:"+s.ID
		if len(s.Checks) > 1 {
			id += ":" + strconv.Itoa(i+1)
		}
		c.CheckID = cmp.Or(c.CheckID, c.ID, id)
	}
	// As in Consul, the last of several checks with one ID counts.
	last := map[string]int{}
	for i, c := range s.Checks {
		last[c.CheckID] = i
	}
	kept := s.Checks[:0]
	for i, c := range s.Checks {
		if last[c.CheckID] == i {
			kept = append(kept, c)
		}
	}
	s.Checks = kept
}

// details returns the parts of the definition that the registry has no fields for.
func (s Service) details() *consuldef.Service {
	d := &consuldef.Service{
		NoAddress: s.Address == "", NoWeights: s.Weights == weights{}, NoTagged: len(s.TaggedAddresses) == 0,
		TagOverride: s.EnableTagOverride, SocketPath: s.SocketPath, Locality: s.Locality,
	}
	for i, tag := range s.Tags {
		if tag == "" {
			d.EmptyTags = append(d.EmptyTags, i)
		}
	}
	return d
}

// Has reports whether the service has a check with the given CheckID.
func (s Service) Has(id string) bool {
	return slices.ContainsFunc(s.Checks, func(c Check) bool { return c.CheckID == id })
}

// Without returns a copy of s without the check that has the given CheckID.
func (s Service) Without(id string) Service {
	s.Checks = slices.DeleteFunc(slices.Clone(s.Checks), func(c Check) bool { return c.CheckID == id })
	return s
}

// With returns a copy of s that includes the check c. It replaces any check with the same ID.
func (s Service) With(c Check) Service {
	c.CheckID = c.OwnID()
	s = s.Without(c.CheckID)
	s.Checks = append(s.Checks, c)
	return s
}

// Config converts the Consul service definition to a registrar.ServiceConfig. The registrar
// validates the result.
func (s Service) Config() (registrar.ServiceConfig, error) {
	out := registrar.ServiceConfig{
		Foreign: true, Name: s.Name, ID: s.ID, NS: s.Namespace, Meta: s.Meta, Ports: map[string]registrar.Port{},
		Tags:   slices.DeleteFunc(slices.Clone(s.Tags), func(tag string) bool { return tag == "" }),
		Weight: uint32(s.Weights.Passing), WarnWeight: uint32(s.Weights.Warning), Consul: s.details(),
	}
	out.Zero.WarnWeight = s.Weights.Passing > 0 && s.Weights.Warning == 0
	switch {
	case s.Name == "":
		return out, errors.New("name: a service name is required")
	case s.SocketPath != "" && (s.Address != "" || s.Port != 0 || len(s.Ports) > 0):
		return out, errors.New("socket_path excludes address and port: specify either the path or the others")
	case s.Port != 0 && len(s.Ports) > 0:
		return out, errors.New("port and ports are mutually exclusive")
	case hasControl(s.Locality.Region + s.Locality.Zone):
		return out, errors.New("locality: use no control characters")
	}
	if err := s.setEndpoints(&out); err != nil {
		return out, err
	}
	for name, a := range s.TaggedAddresses {
		if out.TaggedAddrs == nil {
			out.TaggedAddrs = map[string]string{}
		}
		out.TaggedAddrs[name] = a.Address
		if a.Port != s.Port || out.Consul.Unlisted || len(s.Ports) > 0 {
			out.TaggedAddrs[name+PortSuffix] = strconv.Itoa(int(a.Port))
		}
	}
	for _, c := range s.Checks {
		check, err := c.config(s.ID)
		if err != nil {
			return out, fmt.Errorf("check %q: %w", redact.Text(c.CheckID), err)
		}
		out.Checks = append(out.Checks, check)
		if after := check.Consul.DeregisterAfter; after > 0 {
			out.DeregisterAfter = min(after, cmp.Or(out.DeregisterAfter, after))
		}
	}
	return out, nil
}
