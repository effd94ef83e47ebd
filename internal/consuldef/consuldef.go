// Package consuldef holds the parts of a Consul service definition that the registry has no fields
// for. They are stored in discovery.Instance.Consul, so that every agent can show a registration as
// it was given. They never affect where traffic goes.
package consuldef

import (
	"encoding/json"
	"time"
)

const version = 1

// Service describes how an instance was defined.
type Service struct {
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
	// Checks is keyed by the IDs in discovery.Health.Checks. The registrar fills it in.
	Checks map[string]Check `json:"checks,omitempty"`
}

// Check describes how a check was defined. Everyone who may read the instance can read its texts.
type Check struct {
	// ID is Consul's CheckID. It is empty if the ID follows from the key in Service.Checks.
	ID    string `json:"id,omitempty"`
	Name  string `json:"name,omitempty"`
	Notes string `json:"notes,omitempty"`
	Type  string `json:"type,omitempty"`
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
