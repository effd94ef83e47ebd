package v2http

import (
	"cmp"
	"path"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A Node is a value or a directory in the v2 format. The root has no key and no indices.
type Node struct {
	Key        string     `json:"key,omitempty"`
	Value      *string    `json:"value,omitempty"`
	Dir        bool       `json:"dir,omitempty"`
	Expiration *time.Time `json:"expiration,omitempty"`
	TTL        int64      `json:"ttl,omitempty"`
	Nodes      []*Node    `json:"nodes,omitempty"`
	Modified   int64      `json:"modifiedIndex,omitempty"`
	Created    int64      `json:"createdIndex,omitempty"`

	explicit bool // the directory has a marker key
}

// fileNode returns the node for a value.
func fileNode(kv *mvccpb.KeyValue, now time.Time) *Node {
	value := string(kv.Value)
	n := &Node{Key: string(kv.Key), Value: &value, Modified: kv.ModRevision, Created: kv.CreateRevision}
	n.setExpiration(kv.Lease, now)
	return n
}

// nodeOf returns the node for a value, or for an explicit directory without its children.
func nodeOf(kv *mvccpb.KeyValue, now time.Time) *Node {
	n := fileNode(kv, now)
	if p, dir := strings.CutSuffix(n.Key, "/"); dir {
		n.Key, n.Value, n.Dir = p, nil, true
	}
	return n
}

// tombstone returns the node that reports the deletion of n at rev.
func (n *Node) tombstone(rev int64) *Node {
	return &Node{Key: n.Key, Dir: n.Dir, Modified: rev, Created: n.Created}
}

// setExpiration sets the node's expiration and TTL from its lease ID.
func (n *Node) setExpiration(lease int64, now time.Time) {
	n.Expiration, n.TTL = nil, 0
	if end, ok := leaseExpiration(lease); ok {
		n.Expiration = &end
		n.TTL = max(0, int64((end.Sub(now)+time.Second-1)/time.Second))
	}
}

// dirNode returns the directory at path p, with its children. It builds the children from the given
// v3 keys, which are sorted and begin with dirKey(p). It skips keys that are not valid v2 paths. If
// a path is both a value and a directory, the directory is shown.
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
		if dir { // the directory's marker key, which sorts before its other keys
			d.explicit, d.Modified = true, kv.ModRevision
			d.setExpiration(kv.Lease, now)
			continue
		}
		n := fileNode(kv, now)
		nodes[n.Key] = n
		d.Nodes = append(d.Nodes, n)
	}
	if p == "/" {
		root.Key, root.Modified, root.Created = "", 0, 0
	}
	root.prune(recursive)
	return root
}

// makeDirs returns the node of the directory whose path is the argument "at". It creates that node
// and any missing ancestors, up to the directory "top". A directory's created index is that of its
// oldest key.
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

// prune sorts the children of n and removes the hidden ones. Unless recursive is set, it also
// removes all grandchildren.
func (n *Node) prune(recursive bool) {
	n.Nodes = slices.DeleteFunc(n.Nodes, func(c *Node) bool { return strings.HasPrefix(path.Base(c.Key), "_") })
	slices.SortFunc(n.Nodes, func(a, b *Node) int { return cmp.Compare(a.Key, b.Key) })
	for _, c := range n.Nodes {
		if recursive {
			c.prune(true)
		} else {
			c.Nodes = nil
		}
	}
}
