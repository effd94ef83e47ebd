package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/musterhq/muster/discovery"
)

// A Scope says how much of the registry a catalog follows.
type Scope int

const (
	// FollowAll keeps a copy of the whole registry. It is the default.
	FollowAll Scope = iota
	// FollowUsed keeps only the topics that are in use. See [Catalog.Require].
	FollowUsed
)

// String returns "all" or "used".
func (s Scope) String() string {
	switch s {
	case FollowAll:
		return "all"
	case FollowUsed:
		return "used"
	}
	return fmt.Sprintf("Scope(%d)", int(s))
}

// MarshalText implements [encoding.TextMarshaler].
func (s Scope) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler]. It accepts "all" and "used".
func (s *Scope) UnmarshalText(text []byte) error {
	switch string(text) {
	case "all":
		*s = FollowAll
	case "used":
		*s = FollowUsed
	default:
		return fmt.Errorf("unknown scope %.32q: use \"all\" or \"used\"", text)
	}
	return nil
}

// ErrNotFollowed means that a topic is not in the catalog and cannot be fetched now. It says nothing
// about whether the service, node or address exists.
var ErrNotFollowed = errors.New("not followed by this host")

// A Topic is a part of the registry that a catalog can follow by itself. Topics are comparable.
//
// Data centre names, the states of links, namespaces and aliases belong to no topic, because every
// snapshot has them.
type Topic struct {
	kind  topicKind
	scope string // the namespace of a service; otherwise the data centre
	name  string
	ip    netip.Addr
}

type topicKind uint8

const (
	kindAll topicKind = iota
	kindService
	kindNode
	kindAddr
	kindNames
)

// ServiceTopic returns the topic of a service, in this data centre and in all linked ones. It covers
// the policy, the instances, the workers and the addresses of their hosts. An empty ns means the
// default namespace.
func ServiceTopic(ns, name string) Topic {
	return Topic{kind: kindService, scope: cmp.Or(ns, discovery.DefaultNamespace), name: name}
}

// NodeTopic returns the topic that covers [Snapshot.Host], [Snapshot.Node] and
// [Snapshot.NodeWorkers] for a node. An empty dc means the data centre of the snapshot.
func NodeTopic(dc, node string) Topic { return Topic{kind: kindNode, scope: dc, name: node} }

// AddrTopic returns the topic that covers [Snapshot.At] and [Snapshot.HostsAt] for an address, and
// [Snapshot.Instance] and [Snapshot.Host] for their results. An empty dc means the data centre of
// the snapshot.
func AddrTopic(dc string, ip netip.Addr) Topic {
	return Topic{kind: kindAddr, scope: dc, ip: ip.Unmap().WithZone("")}
}

// NamesTopic returns the topic that covers [Snapshot.Names] and [Snapshot.PortKinds]. An empty dc
// means the data centre of the snapshot.
func NamesTopic(dc string) Topic { return Topic{kind: kindNames, scope: dc} }

// AllTopic returns the topic that covers the whole registry. A snapshot that knows it is not
// partial.
func AllTopic() Topic { return Topic{} }

// String describes the topic for messages, for example "service default/web".
func (t Topic) String() string {
	var s string
	switch t.kind {
	case kindAll:
		return "the whole registry"
	case kindService:
		return "service " + t.scope + "/" + t.name
	case kindNode:
		s = "node " + t.name
	case kindAddr:
		s = "address " + t.ip.String()
	case kindNames:
		s = "the list of services"
	}
	if t.scope != "" {
		s += " in " + t.scope
	}
	return s
}

// Partial reports whether the snapshot holds only some topics. Call [Snapshot.Knows] before reading
// from a partial snapshot: its methods report whatever it does not know as absent.
func (s *Snapshot) Partial() bool { return false }

// Filtered reports whether the snapshot may lack namespaces and aliases, because the catalog's user
// may read only a part of the registry. Only a partial snapshot can be filtered.
func (s *Snapshot) Filtered() bool { return false }

// Knows reports whether the snapshot has complete information about t, which may be that its
// subject does not exist. It is always true unless the snapshot is partial. It also records that t
// is in use, which keeps the catalog following it. Knows does not allocate.
func (s *Snapshot) Knows(t Topic) bool { return true }

// Require returns a snapshot that knows the topics. Under [FollowUsed], it starts to follow those
// that are new and waits for them until ctx is done. If the cluster is unreachable, it fails at once
// with an error that matches [ErrNotFollowed]. Under [FollowAll], it waits only for the first
// snapshot.
func (c *Catalog) Require(ctx context.Context, topics ...Topic) (*Snapshot, error) {
	if s := c.Snapshot(); s != nil {
		return s, nil
	}
	return c.WaitSynced(ctx)
}

// Pin makes the catalog follow the topics at least until release is called. It does not block, and
// has no effect under [FollowAll]. release may be called more than once.
func (c *Catalog) Pin(topics ...Topic) (release func()) { return func() {} }

// A FollowStatus describes what a catalog follows.
type FollowStatus struct {
	// Services counts the followed services that exist or have existed, Absent the other followed
	// service names, and Others the nodes, addresses and lists of names.
	Services, Absent, Others int
	// AllInUse is set while [AllTopic] is in use, and Fallback while the members are too old to
	// serve topics. In both cases the catalog copies the whole registry.
	AllInUse, Fallback bool
	// Refused holds the reason for each topic that the member has refused.
	Refused map[Topic]error
}

// Following describes what the catalog follows. The result is zero under [FollowAll].
func (c *Catalog) Following() FollowStatus { return FollowStatus{} }
