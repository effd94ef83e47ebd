package catalog

import "slices"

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
	return s.atNode(&s.workers, node)
}

// nodesOf returns the per-node index for n. Workers and other instances have separate indexes.
func (b *builder) nodesOf(n *InstanceView) *trie[*nodeList] {
	if n.Instance.Worker {
		return &b.snap.workers
	}
	return &b.snap.nodes
}
