package v2http

import (
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/core/machine"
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
	if end, ok := machine.V2Expiration(lease); ok {
		n.Expiration = &end
		n.TTL = max(0, int64((end.Sub(now)+time.Second-1)/time.Second))
	}
}
