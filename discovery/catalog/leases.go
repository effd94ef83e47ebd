package catalog

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/tidwall/btree"
)

// A leaseIndex finds the instances that are attached to a lease. It records only the nodes on which
// each lease is used, so a host whose agent holds one lease takes one entry. For an instance without
// a node, it records the service. The zero value is an empty index.
type leaseIndex struct{ tree *btree.BTreeG[leaseUse] }

// A leaseUse counts the instances of one lease at one place.
type leaseUse struct {
	lease int64
	place string // a node's name, or ns/name of a service
	count int32
	// service distinguishes the two kinds of places, because a record may have any node name.
	service bool
}

func lessUse(a, b leaseUse) bool {
	c := cmp.Or(cmp.Compare(a.lease, b.lease), strings.Compare(a.place, b.place))
	return c < 0 || c == 0 && !a.service && b.service
}

func (x *leaseIndex) add(v *InstanceView) { x.count(v, 1) }

// remove does nothing if v is nil.
func (x *leaseIndex) remove(v *InstanceView) { x.count(v, -1) }

func (x *leaseIndex) count(v *InstanceView, by int32) {
	if v == nil || v.Lease == 0 {
		return
	}
	if x.tree == nil {
		x.tree = btree.NewBTreeGOptions(lessUse, btree.Options{NoLocks: true})
	}
	use := leaseUse{lease: v.Lease, place: v.Instance.Node}
	if use.place == "" {
		use.place, use.service = v.Instance.NS+"/"+v.Instance.Svc, true
	}
	if old, ok := x.tree.Get(use); ok {
		use = old
	}
	if use.count += by; use.count > 0 {
		x.tree.Set(use)
	} else {
		x.tree.Delete(use)
	}
}

// find returns the instances of s that are attached to the marked leases. It visits each place once.
func (x *leaseIndex) find(s *Snapshot, marks map[int64]suspectMark) (found []*InstanceView) {
	if x.tree == nil {
		return nil
	}
	collect := func(views []*InstanceView, withoutNode bool) {
		for _, v := range views {
			if _, marked := marks[v.Lease]; marked && (v.Instance.Node == "") == withoutNode {
				found = append(found, v)
			}
		}
	}
	visited := map[leaseUse]bool{}
	for _, lease := range slices.Sorted(maps.Keys(marks)) {
		x.tree.Ascend(leaseUse{lease: lease}, func(use leaseUse) bool {
			at := leaseUse{place: use.place, service: use.service}
			if use.lease != lease || visited[at] {
				return use.lease == lease
			}
			visited[at] = true
			if !use.service {
				collect(s.Node(use.place), false)
				collect(s.NodeWorkers(use.place), false)
			} else if v, ok := s.services.get(use.place); ok {
				collect(v.Instances, true)
				collect(v.Workers, true)
			}
			return true
		})
	}
	return found
}
