package catalog

import (
	"slices"
	"strings"
)

// WithWorkers returns Instances and Workers together, sorted by id. The caller must not change the
// slice.
func (s *ServiceView) WithWorkers() []*InstanceView {
	if len(s.Workers) == 0 {
		return s.Instances
	}
	all := slices.Concat(s.Instances, s.Workers)
	slices.SortFunc(all, compareViews)
	return all
}

// NodeWorkers is like Node, but returns the node's workers, which are instances that have no
// endpoints.
func (s *Snapshot) NodeWorkers(node string) []*InstanceView {
	if s.part != nil {
		return s.nodeListing(node).workers
	}
	if l, ok := s.workers.get(node); ok {
		return l.views
	}
	return nil
}

func (s *ServiceView) findWorker(id string) (int, bool) {
	return slices.BinarySearchFunc(s.Workers, id, func(v *InstanceView, id string) int { return strings.Compare(v.Instance.ID, id) })
}

// nodesOf returns the per-node index for n. Workers and other instances have separate indexes.
func (b *builder) nodesOf(n *InstanceView) *trie[*nodeList] {
	if n.Instance.Worker {
		return &b.snap.workers
	}
	return &b.snap.nodes
}

// placeWorker stores a worker, replacing any instance or worker with the same ID.
func (b *builder) placeWorker(v *ServiceView, n *InstanceView) {
	b.remove(v, n.Instance.ID)
	i, _ := v.findWorker(n.Instance.ID)
	v.Workers = slices.Insert(v.Workers, i, n)
	b.addToNode(n)
}

func (b *builder) removeWorker(v *ServiceView, id string) {
	if i, ok := v.findWorker(id); ok {
		b.removeFromNode(v.Workers[i])
		v.Workers = slices.Delete(v.Workers, i, i+1)
	}
}
