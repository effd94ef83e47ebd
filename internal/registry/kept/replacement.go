package kept

import (
	"maps"
	"slices"

	"github.com/musterhq/muster/internal/registry"
)

// A Replacement describes an instance that has taken over some lookups of a kept one. It is stored,
// because it matters most while that instance restarts and may not be registered.
type Replacement struct {
	ID      string   `json:"id"`
	Node    string   `json:"node,omitempty"`
	Version string   `json:"version,omitempty"`
	Region  string   `json:"region,omitempty"`
	Zone    string   `json:"zone,omitempty"`
	Tags    []string `json:"tags,omitempty"`
	// LacksMeta and LacksLabels hold the keys of the kept instance's metadata and locality labels
	// that have another value here, or none. The values can be too large to store again.
	LacksMeta   []string `json:"lacks_meta,omitempty"`
	LacksLabels []string `json:"lacks_labels,omitempty"`
}

// NewReplacement describes in as a replacement of old.
func NewReplacement(old, in *registry.Instance) Replacement {
	return Replacement{
		ID: in.ID, Node: in.Node, Version: in.Version, Region: in.Locality.Region, Zone: in.Locality.Zone,
		Tags:        slices.Clone(in.Tags),
		LacksMeta:   unsharedKeys(old.Meta, in.Meta),
		LacksLabels: unsharedKeys(old.Locality.Labels, in.Locality.Labels),
	}
}

// InPlaceOf returns the kept instance old with the identity and the labels of r. A lookup that
// matches the result does not get old.
func (r *Replacement) InPlaceOf(old registry.Instance) *registry.Instance {
	old.ID, old.OriginalID, old.Node, old.Version, old.Tags = r.ID, "", r.Node, r.Version, r.Tags
	old.Meta = withoutKeys(old.Meta, r.LacksMeta)
	old.Locality = registry.Locality{
		Region: r.Region, Zone: r.Zone, Labels: withoutKeys(old.Locality.Labels, r.LacksLabels),
	}
	return &old
}

// unsharedKeys returns the sorted keys of m that do not have the same value in other.
func unsharedKeys(m, other map[string]string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m)), func(key string) bool {
		value, ok := other[key]
		return ok && value == m[key]
	})
}

func withoutKeys(m map[string]string, keys []string) map[string]string {
	if len(keys) > 0 {
		m = maps.Clone(m)
	}
	for _, key := range keys {
		delete(m, key)
	}
	return m
}
