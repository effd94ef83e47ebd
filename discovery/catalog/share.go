package catalog

import (
	"hash/maphash"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry"
)

// A sharer reduces the memory of decoded records. Most of their strings, lists and maps are equal to
// those of other records. The sharer replaces each with an equal one that is already in use, or else
// with a copy of its own, because a name may be a slice of the record's key.
//
// The zero value is ready for use. It is not safe for concurrent use.
type sharer struct {
	strings recent[string]
	lists   recent[[]string]
	maps    recent[map[string]string]
	checks  recent[map[string]registry.Status]
}

// The sizes of a sharer's tables. Names and addresses of hosts recur throughout a listing, whereas
// most lists and maps recur within one service.
const (
	maxRecentStrings = 1 << 17
	maxRecentOthers  = 1 << 12
	// maxSharedString keeps the tables from retaining much memory that is no longer in use.
	maxSharedString = 256
)

var shareSeed = maphash.MakeSeed()

// recent is a hash table that forgets old values, so it needs no reference counts. It grows with
// use. A value that is found again is kept longer than one that was seen only once.
type recent[T any] struct {
	slots  []recentSlot[T] // in groups of recentWays
	misses int             // since the table last grew
}

type recentSlot[T any] struct {
	value T
	hash  uint32
	state uint8 // 0 if empty, 1 if seen once, 2 if found again
}

const recentWays = 4

func (r *recent[T]) group(hash uint32) []recentSlot[T] {
	at := int(hash) & (len(r.slots) - recentWays)
	return r.slots[at : at+recentWays]
}

// get returns a remembered value for which equal is true. If there is none, it remembers and returns
// the result of clone.
func (r *recent[T]) get(hash64 uint64, limit int, equal func(T) bool, clone func() T) T {
	if len(r.slots) < limit && r.misses >= len(r.slots) {
		r.grow()
	}
	hash := uint32(hash64 >> 33) //nolint:gosec // 31 bits
	group := r.group(hash)
	for i := range group {
		if s := &group[i]; s.state > 0 && s.hash == hash && equal(s.value) {
			s.state = 2
			return s.value
		}
	}
	r.misses++
	victim := &group[r.misses%recentWays]
	for i := range group {
		if group[i].state < victim.state {
			victim = &group[i]
		}
	}
	*victim = recentSlot[T]{clone(), hash, 1}
	return victim.value
}

func (r *recent[T]) grow() {
	old := r.slots
	r.slots, r.misses = make([]recentSlot[T], max(4*recentWays, 2*len(old))), 0
	for _, s := range old {
		if s.state > 0 {
			// A group splits in two, so there is always room.
			group := r.group(s.hash)
			group[slices.IndexFunc(group, func(s recentSlot[T]) bool { return s.state == 0 })] = s
		}
	}
}

func (p *sharer) text(s string) string {
	if s == "" || len(s) > maxSharedString {
		return strings.Clone(s)
	}
	return p.strings.get(maphash.String(shareSeed, s), maxRecentStrings, func(o string) bool { return o == s }, func() string { return strings.Clone(s) })
}

// textLike is like text, but returns like if it is equal to s.
func (p *sharer) textLike(s, like string) string {
	if s == like {
		return like
	}
	return p.text(s)
}

func (p *sharer) list(list, like []string) []string {
	if len(list) == 0 {
		return list
	}
	if slices.Equal(list, like) {
		return like
	}
	var hash uint64
	for _, s := range list {
		hash = hash*31 + maphash.String(shareSeed, s)
	}
	return p.lists.get(hash, maxRecentOthers, func(o []string) bool { return slices.Equal(o, list) }, func() []string {
		own := make([]string, len(list)) // no spare capacity, so that an append cannot affect others
		for i, s := range list {
			own[i] = p.text(s)
		}
		return own
	})
}

// shareMap returns a map that is equal to m. The function value shares one of its values.
func shareMap[V comparable](p *sharer, r *recent[map[string]V], m, like map[string]V, value func(V) V) map[string]V {
	if len(m) == 0 {
		return m
	}
	if maps.Equal(m, like) {
		return like
	}
	var hash uint64
	for k, v := range m {
		hash += maphash.String(shareSeed, k) * (maphash.Comparable(shareSeed, v) | 1)
	}
	return r.get(hash, maxRecentOthers, func(o map[string]V) bool { return maps.Equal(o, m) }, func() map[string]V {
		own := make(map[string]V, len(m))
		for k, v := range m {
			own[p.text(k)] = value(v)
		}
		return own
	})
}

func (p *sharer) textMap(m, like map[string]string) map[string]string {
	return shareMap(p, &p.maps, m, like, p.text)
}

var noInstance registry.Instance

// instance makes in share memory with other instances. It prefers the previous view of the same
// instance, or else another instance of the service. Both may be nil.
func (p *sharer) instance(in *registry.Instance, previous *InstanceView, service *ServiceView) {
	like := &noInstance
	if previous != nil {
		like = &previous.Instance
	} else if service != nil && len(service.Instances) > 0 {
		like = &service.Instances[len(service.Instances)-1].Instance
	}
	if in.ID == like.ID {
		in.ID = like.ID
	} else {
		in.ID = strings.Clone(in.ID) // too rarely equal to be worth a place in the table
	}
	in.OriginalID = strings.Clone(in.OriginalID)
	for _, f := range [...]struct{ s, like *string }{
		{&in.NS, &like.NS},
		{&in.Svc, &like.Svc},
		{&in.Node, &like.Node},
		{&in.Version, &like.Version},
		{&in.Owner, &like.Owner},
		{&in.Hostname, &like.Hostname},
		{&in.OriginalName, &like.OriginalName},
		{&in.Source, &like.Source},
		{&in.Consul, &like.Consul},
		{&in.Addr, &like.Addr},
		{&in.Locality.Region, &like.Locality.Region},
		{&in.Locality.Zone, &like.Locality.Zone},
		{&in.Locality.Host, &like.Locality.Host},
	} {
		*f.s = p.textLike(*f.s, *f.like)
	}
	in.Tags = p.list(in.Tags, like.Tags)
	in.Meta = p.textMap(in.Meta, like.Meta)
	in.TaggedAddrs = p.textMap(in.TaggedAddrs, like.TaggedAddrs)
	in.Locality.Labels = p.textMap(in.Locality.Labels, like.Locality.Labels)
	if len(in.Endpoints) > 0 && slices.Equal(in.Endpoints, like.Endpoints) {
		in.Endpoints = slices.Clip(like.Endpoints)
		return
	}
	for k := range in.Endpoints {
		e := &in.Endpoints[k]
		e.Name, e.Proto, e.Addr, e.App = p.text(e.Name), p.text(e.Proto), p.text(e.Addr), p.text(e.App)
	}
}

// health returns a record that is equal to h. The previous view of the instance may be nil.
func (p *sharer) health(h registry.Health, previous *InstanceView) *registry.Health {
	var like map[string]registry.Status
	if previous != nil && previous.Health != nil {
		if old := previous.Health; old.SinceUnixMS == h.SinceUnixMS && reflect.DeepEqual(old, &h) {
			return old
		}
		like = previous.Health.Checks
	}
	h.Checks = shareMap(p, &p.checks, h.Checks, like, func(s registry.Status) registry.Status { return s })
	h.Reason, h.Reports = p.text(h.Reason), p.textMap(h.Reports, nil)
	return &h
}
