// Package kept defines the records with which a small service survives its agents.
//
// Shortly before the lease of a silent agent expires, the leader copies the agent's healthy
// instances to /muster/v1/kept/<ns>/<svc>/<id>. It does the same for the programs that connect
// through that agent. The instances then expire as usual, so listings and sessions are unaffected.
// A reader sends traffic to a kept instance only while it can connect to it; see package catalog.
// The leader deletes the record when that must no longer happen.
package kept

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
)

// version is the format version of the values that Encode returns.
const version = 1

// A Record is an instance as it was when its lease expired.
type Record struct {
	Instance registry.Instance `json:"instance"`
	Health   *registry.Health  `json:"health,omitempty"`
	// Weight is the weight that an operator had set, or 0.
	Weight uint32 `json:"weight,omitempty"`
	// Lease and Rev are the lease and the last revision of the instance's key.
	Lease int64 `json:"lease,string"`
	Rev   int64 `json:"rev"`
	// Relayed is set if Lease is not the agent's, but that of a program on its host.
	Relayed bool `json:"relayed,omitempty"`
	// Granted is set if the host's identity was allowed to register the service.
	Granted bool `json:"granted,omitempty"`
	// HostAddr is the host's own address.
	HostAddr string `json:"host_addr,omitempty"`
	// Heard is when the host was last heard, and Until is when the record ends.
	Heard time.Time `json:"heard"`
	Until time.Time `json:"until"`
	// History is the history ID of the cluster that wrote the record.
	History string `json:"history,omitempty"`
	// Displaced is set once others have replaced the instance, except in the lookups that select it
	// by its tags or zone.
	Displaced bool `json:"displaced,omitempty"`
	// Replacements take the instance out of the lookups by tags or zone that one of them matches as
	// a whole.
	Replacements []Replacement `json:"replacements,omitempty"`
}

// HasLeftLookups reports whether others have replaced the instance in any lookup.
func (r *Record) HasLeftLookups() bool { return r.Displaced || len(r.Replacements) > 0 }

// Bare returns an instance without its tags and zone. A lookup that matches the result does not get a
// displaced instance.
func Bare(in registry.Instance) *registry.Instance {
	in.Tags, in.Locality.Zone = nil, ""
	return &in
}

// Key returns the key of an instance's record.
func Key(ref registry.Ref) string { return keyspace.Kept + ref.String() }

// ParseKey is the inverse of Key. It reports false for any other key.
func ParseKey(key string) (registry.Ref, bool) {
	path, ok := strings.CutPrefix(key, keyspace.Kept)
	if !ok {
		return registry.Ref{}, false
	}
	_, ref, err := registry.ParseKey(keyspace.Instances + path)
	return ref, err == nil
}

// Encode returns the stored form of r.
func (r *Record) Encode() []byte {
	value, _ := json.Marshal(struct { // fails only for a time after the year 9999
		Version int `json:"v"`
		*Record
	}{version, r})
	return value
}

// Decode parses the record of the instance ref.
func Decode(ref registry.Ref, value []byte) (*Record, error) {
	var stored struct {
		Record
		Version  int             `json:"v"`
		Instance json.RawMessage `json:"instance"`
		Health   json.RawMessage `json:"health"`
	}
	err := json.Unmarshal(value, &stored)
	if err != nil {
		return nil, fmt.Errorf("kept instance %s: %w", ref, err)
	}
	if stored.Version != version {
		return nil, fmt.Errorf("kept instance %s: format version %d is unknown", ref, stored.Version)
	}

	r := stored.Record
	if r.Instance, err = registry.DecodeInstance(ref, stored.Instance); err != nil {
		return nil, err
	}
	if stored.Health != nil {
		health, err := registry.DecodeHealth(ref, stored.Health)
		if err != nil {
			return nil, err
		}
		r.Health = &health
	}
	return &r, nil
}
