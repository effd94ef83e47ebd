package v2http

import (
	"cmp"
	"path"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Node is a value or a directory, as v2's clients see it. The root has neither key nor indices.
type Node struct {
	Key        string     `json:"key,omitempty"`
	Value      *string    `json:"value,omitempty"`
	Dir        bool       `json:"dir,omitempty"`
	Expiration *time.Time `json:"expiration,omitempty"`
	TTL        int64      `json:"ttl,omitempty"`
	Nodes      []*Node    `json:"nodes,omitempty"`
	Modified   int64      `json:"modifiedIndex,omitempty"`
	Created    int64      `json:"createdIndex,omitempty"`

	explicit bool // a directory that has a key of its own
}

// fileNode is the node of a value.
func fileNode(kv *mvccpb.KeyValue, now time.Time) *Node {
	value := string(kv.Value)
	n := &Node{Key: string(kv.Key), Value: &value, Modified: kv.ModRevision, Created: kv.CreateRevision}
	n.expire(kv.Lease, now)
	return n
}

// nodeOf is the node of a value, or of an explicit directory without what lies in it.
func nodeOf(kv *mvccpb.KeyValue, now time.Time) *Node {
	n := fileNode(kv, now)
	if p, dir := strings.CutSuffix(n.Key, "/"); dir {
		n.Key, n.Value, n.Dir = p, nil, true
	}
	return n
}

// remains is what is said of a node that went at a revision.
func (n *Node) remains(rev int64) *Node {
	return &Node{Key: n.Key, Dir: n.Dir, Modified: rev, Created: n.Created}
}

// expire notes when the node's lease ends.
func (n *Node) expire(lease int64, now time.Time) {
	n.Expiration, n.TTL = nil, 0
	if end, ok := endOf(lease); ok {
		n.Expiration = &end
		n.TTL = max(0, int64((end.Sub(now)+time.Second-1)/time.Second))
	}
}

// dirNode is the directory p with what lies in it, given the v3 keys that begin with dirKey(p), in order. All of
// them count for its indices; those that have no path in v2 for nothing else. Where a
// path is both a value and a directory, it is the directory.
func dirNode(p string, below []*mvccpb.KeyValue, recursive bool, now time.Time) *Node {
	root := &Node{Key: p, Dir: true}
	nodes := map[string]*Node{p: root}
	for _, kv := range below {
		at, dir, ok := pathOf(kv.Key)
		if !ok {
			continue
		}
		if !dir {
			at = path.Dir(at)
		}
		d := makeDirs(nodes, at, p, kv)
		if dir { // the first of all keys in it
			d.explicit, d.Modified = true, kv.ModRevision
			d.expire(kv.Lease, now)
			continue
		}
		n := fileNode(kv, now)
		nodes[n.Key] = n
		d.Nodes = append(d.Nodes, n)
	}
	if p == "/" {
		root.Key, root.Modified, root.Created = "", 0, 0
	}
	root.tidy(recursive)
	return root
}

// makeDirs returns the directory at, which lies in top, and makes what is missing on the way to it. A directory is as
// old as the oldest key in it.
func makeDirs(nodes map[string]*Node, at, top string, kv *mvccpb.KeyValue) *Node {
	d := nodes[at]
	var parent *Node
	if at != top {
		parent = makeDirs(nodes, path.Dir(at), top, kv)
	}
	switch {
	case d == nil:
		d = &Node{Key: at, Dir: true}
		nodes[at] = d
		parent.Nodes = append(parent.Nodes, d)
	case !d.Dir:
		*d = Node{Key: at, Dir: true}
	}
	if d.Created == 0 || kv.CreateRevision < d.Created {
		d.Created = kv.CreateRevision
		if !d.explicit {
			d.Modified = d.Created
		}
	}
	return d
}

// tidy sorts what is listed and leaves out the rest: hidden nodes, and what lies deeper if it isn't wanted.
func (n *Node) tidy(recursive bool) {
	n.Nodes = slices.DeleteFunc(n.Nodes, func(c *Node) bool { return strings.HasPrefix(path.Base(c.Key), "_") })
	slices.SortFunc(n.Nodes, func(a, b *Node) int { return cmp.Compare(a.Key, b.Key) })
	for _, c := range n.Nodes {
		if recursive {
			c.tidy(true)
		} else {
			c.Nodes = nil
		}
	}
}
