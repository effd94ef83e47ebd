// Package consuldef holds the parts of a Consul service definition that the registry has no fields
// for. They are stored in registry.Instance.Consul, so that every agent can show a registration as
// it was given. They affect traffic only through [IsUnlisted] and [HasDefaultPort].
package consuldef

import (
	"encoding/json"
	"slices"
	"strings"
	"time"
)

const version = 1

// Service describes how an instance was defined.
type Service struct {
	// Unlisted is set if Address names no host. The instance then has no address and no endpoints.
	Unlisted bool `json:"unlisted,omitempty"`
	// Address is the address as it was given, if the instance has another.
	Address string `json:"addr,omitempty"`
	// Ports lists the ports as they were given, if one is the default or the instance is unlisted.
	Ports []Port `json:"ports,omitempty"`
	// DefaultPort names the endpoint to put first. It is not stored.
	DefaultPort string   `json:"-"`
	Locality    Locality `json:"locality,omitzero"`
	// NoAddress, NoWeights and NoTagged record that the definition omitted the address, the weights
	// or the tagged addresses. The instance then has the defaults.
	NoAddress bool `json:"no_addr,omitempty"`
	NoWeights bool `json:"no_weights,omitempty"`
	NoTagged  bool `json:"no_tagged,omitempty"`
	// EmptyTags lists the positions of the definition's empty tags in ascending order. The instance
	// does not have those tags.
	EmptyTags   []int  `json:"empty_tags,omitempty"`
	TagOverride bool   `json:"tag_override,omitempty"`
	SocketPath  string `json:"socket_path,omitempty"`
	// Maintenance is the reason for the service's maintenance mode, or empty outside that mode.
	Maintenance string `json:"maintenance,omitempty"`
	// Checks is keyed by the IDs in registry.Health.Checks. The registrar fills it in.
	Checks map[string]Check `json:"checks,omitempty"`
}

// A Port is a named port of a service.
type Port struct {
	Name    string
	Port    uint16
	Default bool
}

// A Locality says where a service or a node is.
type Locality struct{ Region, Zone string }

// PortOrder sorts the names of an instance's endpoints, with the default port first, and returns
// them. s may be nil.
func (s *Service) PortOrder(names []string) []string {
	slices.Sort(names)
	if s == nil {
		return names
	}
	if i := slices.Index(names, s.DefaultPort); i > 0 {
		return slices.Concat(names[i:i+1], names[:i], names[i+1:])
	}
	return names
}

// Check describes how a check was defined. Everyone who may read the instance can read its texts.
type Check struct {
	// ID is Consul's CheckID. It is empty if the ID follows from the key in Service.Checks.
	ID    string `json:"id,omitempty"`
	Name  string `json:"name,omitempty"`
	Notes string `json:"notes,omitempty"`
	Type  string `json:"type,omitempty"`
	// Definition is set only for an external service.
	Definition *Definition `json:"def,omitempty"`
	// MaxOutput limits the check's output, in bytes. Zero selects the default.
	MaxOutput int `json:"max_output,omitempty"`

	// WarnAfter is the number of consecutive failures that cause a warning.
	WarnAfter int `json:"warn_after,omitempty"`
	// DeregisterAfter is how long this check may stay critical before the instance is removed. Zero
	// means forever.
	DeregisterAfter time.Duration `json:"deregister_after,omitempty"`
}

type stored struct {
	Version int `json:"v"`
	Service
}

// Encode returns the stored form. Equal values give equal text.
func (s Service) Encode() string {
	data, _ := json.Marshal(stored{version, s}) //nolint:errchkjson // every field can be encoded
	return string(data)
}

// IsUnlisted reports whether the stored form has Unlisted set. It does not decode it, because DNS
// lookups call it.
func IsUnlisted(text string) bool { return strings.Contains(text, `"unlisted":true`) }

// HasDefaultPort is like IsUnlisted for a port that has Default set.
func HasDefaultPort(text string) bool { return strings.Contains(text, `"Default":true`) }

// Decode reads the stored form. It reports false if text is empty, invalid or of another version.
func Decode(text string) (Service, bool) {
	var s stored
	if text == "" || json.Unmarshal([]byte(text), &s) != nil || s.Version != version {
		return Service{}, false
	}
	return s.Service, true
}

// Tags returns a copy of an instance's tags with the empty ones restored. It is never nil.
func (s Service) Tags(tags []string) []string {
	out := make([]string, 0, len(tags)+len(s.EmptyTags))
	for _, at := range s.EmptyTags {
		if at < len(out) || at-len(out) > len(tags) {
			break
		}
		n := at - len(out)
		out, tags = append(append(out, tags[:n]...), ""), tags[n:]
	}
	return append(out, tags...)
}
