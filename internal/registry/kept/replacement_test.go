package kept

import (
	"maps"
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

// A pair that remained without being shared would hide the kept instance from a lookup that its
// replacement does not answer.
func TestAReplacementStandsInOnlyForSharedMetadataAndLabels(t *testing.T) {
	type pairs = map[string]string
	instance := func(p pairs) registry.Instance {
		return registry.Instance{Meta: maps.Clone(p), Locality: registry.Locality{Labels: maps.Clone(p)}}
	}
	for _, tt := range []struct {
		name             string
		old, newer, want pairs
	}{
		{"the same pairs", pairs{"shard": "1"}, pairs{"shard": "1"}, pairs{"shard": "1"}},
		{"another value", pairs{"shard": "1", "env": "prod"}, pairs{"shard": "2", "env": "prod"}, pairs{"env": "prod"}},
		{"a missing key", pairs{"shard": "1", "env": "prod"}, pairs{"env": "prod"}, pairs{"env": "prod"}},
		{"a missing key with an empty value", pairs{"canary": ""}, nil, nil},
		{"an additional key", pairs{"env": "prod"}, pairs{"shard": "2", "env": "prod"}, pairs{"env": "prod"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			old, newer := instance(tt.old), instance(tt.newer)
			r := NewReplacement(&old, &newer)
			got := r.InPlaceOf(old)
			if !maps.Equal(got.Meta, tt.want) || !maps.Equal(got.Locality.Labels, tt.want) {
				t.Errorf("got metadata %v and labels %v, want %v for both", got.Meta, got.Locality.Labels, tt.want)
			}
			if !maps.Equal(old.Meta, tt.old) || !maps.Equal(old.Locality.Labels, tt.old) {
				t.Errorf("the kept instance now has %v and %v, want %v", old.Meta, old.Locality.Labels, tt.old)
			}
		})
	}
}
