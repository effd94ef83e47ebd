// Package linkstate defines how links to other data centres are stored. The replicator
// (discovery/link), the readers (discovery/catalog) and `muster ctl dc` share it.
//
// Package keyspace lists the keys. Unlike the cluster ID, the random ID at IDKey differs after a new
// bootstrap.
//
// Readers watch /muster/far/ only. Nothing under /muster/far/ or /muster/link/ is copied to a third
// cluster.
package linkstate

import (
	"context"
	"fmt"
	"net/url"
	"strings"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

// The key space.
const (
	Reserved       = keyspace.Root
	Prefix         = keyspace.Replicas
	StatePrefix    = keyspace.Links
	IdentityPrefix = keyspace.DataCentre
	NameKey        = IdentityPrefix + "name"
	IDKey          = IdentityPrefix + "id"
)

// The name of a link's role is one of these prefixes, followed by the other data centre's name.
const (
	ReaderRole = enroll.LinkReaderRole // in the source cluster
	WriterRole = enroll.LinkWriterRole // in the cluster that keeps the replica
)

// Root returns the key prefix under which a data centre's registry replica and that replica's
// cursor are stored.
func Root(dc string) string { return Prefix + dc + "/" }

// StateRoot returns the prefix of the replicators' state for a data centre.
func StateRoot(dc string) string { return StatePrefix + dc + "/" }

// CursorKey returns the cursor key for a data centre's registry replica.
func CursorKey(dc string) string { return Root(dc) + "cursor" }

// KeysState returns the prefix that holds the cursor and lock of one key replica. That replica
// copies keys from the data centre dc to the local prefix dest.
func KeysState(dc, dest string) string { return StateRoot(dc) + "keys/" + url.PathEscape(dest) + "/" }

// Key maps a key or prefix of a data centre's registry to its key in the local replica.
func Key(dc, original string) string { return Root(dc) + strings.TrimPrefix(original, Reserved) }

// Split is the inverse of Key.
func Split(key string) (dc, original string, ok bool) {
	rest, under := strings.CutPrefix(key, Prefix)
	dc, rest, ok = strings.Cut(rest, "/")
	return dc, Reserved + rest, under && ok && dc != ""
}

// Instances is the prefix of all instance records of a registry.
const Instances = keyspace.Instances

// Identity identifies a cluster and its revision. Name and ID are empty until an operator sets
// them.
type Identity struct {
	Name     string `json:"-"`
	Cluster  uint64 `json:"cluster,string"`
	ID       string `json:"id,omitempty"`
	Revision int64  `json:"revision"`
	// History is the history ID. etcd reports none, and cursors that early releases stored have
	// none.
	History historyid.ID `json:"history,omitzero"`
}

// Continues reports whether the identities i and earlier may describe the same cluster, with no
// restore or replacement in between.
func (i Identity) Continues(earlier Identity) bool {
	return i.Cluster == earlier.Cluster && (earlier.ID == "" || i.ID == earlier.ID) &&
		!i.History.Conflicts(earlier.History) && i.Revision >= earlier.Revision
}

// IdentityOf returns the cluster's identity, without Name and ID, from the header of a response
// that c has just received.
func IdentityOf(c *sdk.Client, h sdk.Header) Identity {
	history, _ := historyid.Parse(c.History()) // the client returns a valid ID or none
	return Identity{Cluster: h.ClusterID, Revision: h.Revision, History: history}
}

// Identify reads a cluster's identity with a linearizable read, which needs a quorum.
func Identify(ctx context.Context, c *sdk.Client) (Identity, error) {
	r, err := c.Get(ctx, IdentityPrefix, sdk.WithPrefix())
	id := IdentityOf(c, r.Header)
	for _, kv := range r.KVs {
		switch kv.Key {
		case NameKey:
			id.Name = string(kv.Value)
		case IDKey:
			id.ID = fmt.Sprintf("%.64s", strings.ToValidUTF8(string(kv.Value), "?"))
		}
	}
	return id, err
}
