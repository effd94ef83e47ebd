package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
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
	kindBase // the namespaces and aliases, which are always followed
)

// ServiceTopic returns the topic of a service, in this data centre and in all linked ones. It covers
// the policy, the instances, the workers and the addresses of their hosts. An empty ns means the
// default namespace.
func ServiceTopic(ns, name string) Topic {
	return Topic{kind: kindService, scope: cmp.Or(ns, registry.DefaultNamespace), name: name}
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
	case kindBase:
		return "the namespaces and aliases"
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

// valid reports whether a member would accept t.
func (t Topic) valid() bool {
	if max(len(t.scope), len(t.name)) > follow.MaxName {
		return false
	}
	switch t.kind { //nolint:exhaustive // the other kinds have no further fields
	case kindService:
		return t.name != "" && !strings.Contains(t.scope, "/") && !strings.Contains(t.name, "/")
	case kindNode:
		return t.name != ""
	case kindAddr:
		return t.ip.IsValid()
	}
	return true
}

// clone returns t with strings of its own.
func (t Topic) clone() Topic {
	return Topic{kind: t.kind, scope: strings.Clone(t.scope), name: strings.Clone(t.name), ip: t.ip}
}

func compareTopics(a, b *Topic) int {
	if a.kind != b.kind {
		return cmp.Compare(a.kind, b.kind)
	}
	if c := strings.Compare(a.name, b.name); c != 0 {
		return c
	}
	return cmp.Or(strings.Compare(a.scope, b.scope), a.ip.Compare(b.ip))
}

// wire returns t as the member knows it. t must not be AllTopic.
func (t Topic) wire() follow.Topic {
	switch t.kind { //nolint:exhaustive // the base topic is left
	case kindService:
		return follow.Topic{Kind: follow.ServiceTopic, NS: t.scope, Name: t.name}
	case kindNode:
		return follow.Topic{Kind: follow.NodeTopic, DC: t.scope, Name: t.name}
	case kindAddr:
		return follow.Topic{Kind: follow.AddrTopic, DC: t.scope, Name: t.ip.String()}
	case kindNames:
		return follow.Topic{Kind: follow.NamesTopic, DC: t.scope}
	}
	return follow.Topic{Kind: follow.BaseTopic}
}

// topicOf is the inverse of Topic.wire. For an unknown kind it returns AllTopic, to which no stream
// subscribes.
func topicOf(t follow.Topic) Topic {
	switch t.Kind {
	case follow.BaseTopic:
		return Topic{kind: kindBase}
	case follow.ServiceTopic:
		return ServiceTopic(t.NS, t.Name)
	case follow.NodeTopic:
		return NodeTopic(t.DC, t.Name)
	case follow.AddrTopic:
		ip, _ := netip.ParseAddr(t.Name)
		return AddrTopic(t.DC, ip)
	case follow.NamesTopic:
		return NamesTopic(t.DC)
	}
	return AllTopic()
}

// Partial reports whether the snapshot holds only some topics. Call [Snapshot.Knows] before reading
// from a partial snapshot: its methods report whatever it does not know as absent.
func (s *Snapshot) Partial() bool { return s.part != nil }

// Filtered reports whether the snapshot may lack namespaces and aliases, because the catalog's user
// may read only a part of the registry. Only a partial snapshot can be filtered.
func (s *Snapshot) Filtered() bool { return s.part != nil && s.part.cluster.Filtered }

// Knows reports whether the snapshot has complete information about t, which may be that its
// subject does not exist. It is always true unless the snapshot is partial. It also records that t
// is in use, which keeps the catalog following it. Knows does not allocate.
func (s *Snapshot) Knows(t Topic) bool { return s.follower == nil || s.knows(t) }

// Require returns a snapshot that knows the topics. Under [FollowUsed], it starts to follow those
// that are new and waits for them until ctx is done. If the cluster is unreachable, it fails at once
// with an error that matches [ErrNotFollowed]. Under [FollowAll], it waits only for the first
// snapshot.
func (c *Catalog) Require(ctx context.Context, topics ...Topic) (*Snapshot, error) {
	if c.follower != nil {
		return c.follower.require(ctx, topics)
	}
	if s := c.Snapshot(); s != nil {
		return s, nil
	}
	return c.WaitSynced(ctx)
}

// Pin makes the catalog follow the topics at least until release is called. It does not block, and
// has no effect under [FollowAll]. release may be called more than once.
func (c *Catalog) Pin(topics ...Topic) (release func()) {
	if c.cfg.Follow == FollowAll {
		return func() {}
	}
	return c.follower.pin(topics)
}

// A FollowStatus describes what a catalog follows.
type FollowStatus struct {
	// Services counts the followed services that exist or have existed, Absent the other followed
	// service names, and Others the nodes, addresses and lists of names.
	Services, Absent, Others int
	// AllInUse is set while [AllTopic] is in use, and Fallback while the server is etcd, which
	// serves no topics. In both cases the catalog copies the whole registry.
	AllInUse, Fallback bool
	// Refused holds the reason for each topic that the member has refused and that is pinned or was
	// used in the last ten minutes.
	Refused map[Topic]error
}

// Following describes what the catalog follows. The result is zero under [FollowAll].
func (c *Catalog) Following() FollowStatus {
	if c.cfg.Follow == FollowAll {
		return FollowStatus{}
	}
	return c.follower.status()
}
