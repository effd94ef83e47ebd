package etcddata

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/keyspace"
)

// ErrV2 means that etcd's v2 data cannot be imported. Options.SkipV2 leaves it behind.
var ErrV2 = errors.New("cannot import etcd's v2 data")

// importV2 adds the keys and directories of s that have not expired by now to m, and records the
// result in v. If it returns ErrV2, m is unchanged.
func importV2(m *machine.Machine, s *v2Store, now time.Time, v *V2) error {
	if v.Err != nil {
		return fmt.Errorf("%w: %w", ErrV2, v.Err)
	}
	if enabled := s.node(v2AuthEnabled); enabled != nil && enabled.Value == "true" && !m.AuthEnabled() {
		return fmt.Errorf("%w: only v2 authentication is enabled, and its users are not imported, so anyone "+
			"could read and write the keys; start etcd and enable v3 authentication ('etcdctl auth enable')", ErrV2)
	}

	p := v2Plan{now: now, nextLease: map[int64]int64{}, taken: map[int64]bool{}}
	var shared []string
	top := s.dir(v2Keys, false)
	for _, name := range slices.Sorted(maps.Keys(top)) {
		key, n := "/"+name, top[name]
		inV3 := key+"/" == keyspace.Root || m.Count(key, key+"\x00")+m.Count(key+"/", key+"0") > 0
		switch {
		case !inV3:
			p.add(key, n)
		case n.countKeys(now) > 0:
			shared = append(shared, key)
		case n.livesAt(now):
			v.EmptyShared = append(v.EmptyShared, key)
		}
	}
	if len(shared) > 0 {
		return fmt.Errorf("%w: Muster serves both APIs from one key space, but v2 keys share a top-level folder "+
			"with v3 keys or Muster's own: %s; start etcd and move or delete the keys of one API",
			ErrV2, ListKeys(shared))
	}
	if len(p.invalid) > 0 {
		return fmt.Errorf("%w: these paths are not UTF-8, or have more than %d segments: %s; "+
			"start etcd and move or delete them", ErrV2, machine.MaxV2Depth, ListKeys(p.invalid))
	}
	if len(p.writes) == 0 {
		return nil
	}

	slices.SortStableFunc(p.writes, func(a, b machine.V2Write) int { return cmp.Compare(a.Index, b.Index) })
	return m.ImportV2(p.writes, int64(s.CurrentIndex))
}

// ListKeys joins the first keys for a message.
func ListKeys(keys []string) string {
	const limit = 50
	if len(keys) > limit {
		return fmt.Sprintf("%s and %d more", ListKeys(keys[:limit]), len(keys)-limit)
	}
	return termescape.Text(strings.Join(keys, ", "))
}

// A v2Plan collects the writes that recreate v2 nodes in the form that package v2http serves.
type v2Plan struct {
	now     time.Time
	writes  []machine.V2Write
	invalid []string // paths that the v2 API could not serve

	taken     map[int64]bool  // lease IDs
	nextLease map[int64]int64 // by the first lease ID of an expiration time
}

// add plans a node and its descendants.
func (p *v2Plan) add(key string, n *v2Node) {
	if !n.livesAt(p.now) {
		return
	}
	if !utf8.ValidString(key) || strings.Count(key, "/") > machine.MaxV2Depth {
		p.invalid = append(p.invalid, key)
		return
	}

	w := machine.V2Write{Index: int64(n.CreatedIndex), Key: key, Value: n.Value, Origin: machine.OriginSet}
	if !n.ExpireTime.IsZero() {
		w.Lease, w.TTL = p.newLease(n.ExpireTime), int64(math.Ceil(n.ExpireTime.Sub(p.now).Seconds()))
	}
	if n.Children == nil {
		p.writes = append(p.writes, w)
		if n.ModifiedIndex > n.CreatedIndex { // a second write preserves the order of both indices
			w.Index, w.Origin = int64(n.ModifiedIndex), machine.OriginUpdate
			p.writes = append(p.writes, w)
		}
		return
	}

	// A directory needs a marker key to hold its TTL, or to outlive its contents.
	implied := false
	for _, name := range slices.Sorted(maps.Keys(n.Children)) {
		child := n.Children[name]
		p.add(key+"/"+name, child)
		implied = implied || (child != nil && child.ExpireTime.IsZero())
	}
	if w.Lease != 0 || !implied {
		w.Key, w.Value = key+"/", ""
		p.writes = append(p.writes, w)
	}
}

// newLease returns an unused lease ID for an expiration time. If more nodes expire together than an
// ID can tell apart, the rest show a slightly later time.
func (p *v2Plan) newLease(end time.Time) int64 {
	first := machine.V2Lease(end, 0)
	id := max(first, p.nextLease[first])
	for p.taken[id] {
		id++
	}
	p.taken[id], p.nextLease[first] = true, id+1
	return id
}
