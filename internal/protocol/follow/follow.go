package follow

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// Version is the version of the protocol. A member answers Unimplemented to any other version.
const Version = 1

const (
	// Heartbeat is how often a member that has a quorum confirms that a stream is current.
	Heartbeat = 5 * time.Second
	// Silence is how long a client waits for a message before its data counts as stale.
	Silence = 10 * time.Second
)

// The limits of the protocol.
const (
	// MaxTopics is the number of topics that one stream may follow. Further subscriptions are
	// answered with [Denied].
	MaxTopics = 16384
	// MaxRequestBytes is the size of one request. [Stream.Send] splits larger requests.
	MaxRequestBytes = 64 << 10
	// MaxPieceBytes is the size of one message of a frame, without its first byte.
	MaxPieceBytes = 32<<10 - 16
	// MaxFrameBytes is the size of the largest frame that a client accepts.
	MaxFrameBytes = 1 << 30
	// MaxName is the length of each name in a topic.
	MaxName = 253
)

// TopicKind is the type of a topic.
type TopicKind uint8

// The kinds of topics.
const (
	// BaseTopic holds the Namespace and Alias records of all data centres, limited to the services
	// that the caller may read. A caller that may not read the whole local registry gets only the
	// winning claims to local aliases.
	BaseTopic TopicKind = iota + 1
	// ServiceTopic holds the Policy and Instance records of the service NS/Name in the local data
	// centre and in every linked one. It has no records if the service does not exist.
	ServiceTopic
	// NodeTopic holds the Host record and the Instance records, including workers, of the node Name
	// in the data centre DC.
	NodeTopic
	// AddrTopic holds the Host and Instance records at the IP address Name in the data centre DC.
	// Name is the result of netip.Addr.String for an unmapped address without a zone.
	AddrTopic
	// NamesTopic holds a Name record for each service in the data centre DC.
	NamesTopic
)

// A Topic names a part of the registry. Only the fields that its kind mentions are set. DC is empty
// for the local data centre. A topic of a data centre that is not linked has no records.
type Topic struct {
	Kind         TopicKind
	DC, NS, Name string
}

func (t Topic) String() string {
	var s string
	switch t.Kind {
	case BaseTopic:
		s = "the namespaces and aliases"
	case ServiceTopic:
		s = "service " + t.NS + "/" + t.Name
	case NodeTopic:
		s = "node " + t.Name
	case AddrTopic:
		s = "address " + t.Name
	case NamesTopic:
		s = "the service names"
	default:
		s = fmt.Sprintf("a topic of kind %d", t.Kind)
	}
	if t.DC != "" {
		s += " in " + t.DC
	}
	return s
}

// Validate reports whether a member of this release can serve t. Names need not be DNS labels; a
// topic with any other name has no records.
func (t Topic) Validate() error {
	if max(len(t.DC), len(t.NS), len(t.Name)) > MaxName {
		return fmt.Errorf("a name has more than %d bytes", MaxName)
	}
	var ok bool
	switch t.Kind {
	case BaseTopic:
		ok = t == Topic{Kind: BaseTopic}
	case ServiceTopic:
		ok = t.DC == "" && t.NS != "" && t.Name != "" && !strings.Contains(t.NS, "/") && !strings.Contains(t.Name, "/")
	case NodeTopic:
		ok = t.NS == "" && t.Name != ""
	case AddrTopic:
		ip, err := netip.ParseAddr(t.Name)
		ok = t.NS == "" && err == nil && ip.Unmap().WithZone("").String() == t.Name
	case NamesTopic:
		ok = t.NS == "" && t.Name == ""
	default:
		return errors.New("the member does not know this kind of topic: upgrade it")
	}
	if !ok {
		return errors.New("the topic is malformed")
	}
	return nil
}

// A Subscription asks for a topic. Subscribing to a topic again asks for its complete state.
type Subscription struct {
	Topic Topic
	// Digest is the digest of the state that the client has, or 0 if it has none. It must be 0 if
	// the client has unsubscribed from the topic on this stream.
	Digest uint64
}

// A Request is a message from the client. The member handles Unsubscribe before Subscribe.
type Request struct {
	Subscribe   []Subscription
	Unsubscribe []Topic
	// Ack reports that the client has applied the frame with this value in Frame.Ack.
	Ack uint64
	// Sync asks for a frame that is at least as recent as a linearizable read that begins now. That
	// frame has this value, or that of a later request, in Frame.Synced. It does not precede the
	// answers to earlier subscriptions. Values must increase.
	Sync uint64
}

// Mode says how an update relates to the state that the client has.
type Mode uint8

// The modes of updates.
const (
	// Delta changes the topic's state. A client must ignore it for a topic whose subscription has
	// not been answered, because it then belongs to an earlier subscription.
	Delta Mode = iota
	// Complete replaces the topic's state. The same frame may have deltas to that state. A client that
	// has fallen behind gets it in place of the deltas that it lacks.
	Complete
	// Unchanged confirms the state with the digest that the client offered. A client must ignore it
	// if it no longer has the state with that digest. If that state is slightly out of date, the
	// same frame has the deltas that bring it up to date.
	Unchanged
	// Denied refuses the subscription. When the caller's permissions for the registry change, the
	// member ends the stream, and the client should subscribe again on a new one.
	Denied
)

// An Update is the state of one topic, or a change to it. A frame may have several updates of one
// topic, which apply in order.
type Update struct {
	Topic Topic
	Mode  Mode
	// Digest identifies the topic's content after the update. It is 0 only if Mode is Denied.
	Digest uint64
	// Rev is no lower than the revision of the topic's last change. It may differ between members,
	// and it may be lower than an earlier value from another member.
	Rev int64
	// Records holds the new and changed records. Removed holds the keys of the removed ones. No key
	// occurs twice, and the order is unspecified.
	Records []Record
	Removed []Key
	// Reason explains a Denied update. Forbidden is set if the cause is a lack of permission.
	Reason    string
	Forbidden bool
}

// Auth is the authorization epoch. Permissions can have changed only if it has.
type Auth struct {
	Enabled  bool
	Revision uint64
}

// A Link is the state of the replica of another data centre.
type Link struct {
	Name string
	// Heard is when the replica was last known to be current, or zero.
	Heard time.Time
	// Cursor is the replicator's state, for linkstate.DecodeCursor.
	Cursor []byte
}

// Cluster describes the member's cluster. The member sends it only when it changes, and
// [Stream.Recv] repeats it in the frames in between.
type Cluster struct {
	// History is the cluster's history ID, and DC is the name of its data centre.
	History, DC string
	// Links holds the linked data centres, sorted by name. A link that is added, removed or
	// completed is reported in the same frame as its records. Other changes, such as to Heard, may
	// wait for the next heartbeat.
	Links []Link
	// LinksKnown is false if the cluster has a data centre name but the member has not read the
	// replicas yet, or the caller may not read them. Topics then have no records of other data
	// centres.
	LinksKnown bool
	// Filtered is set if the caller may read only parts of the local registry. The base topic then
	// lacks the namespaces and aliases of the other parts.
	Filtered bool
}

// A Frame is a message from the member. It comes from one snapshot of the registry.
type Frame struct {
	// Rev is the snapshot's revision.
	Rev int64
	// Cluster is never nil in the result of [Stream.Recv]. It is the same pointer as in the
	// previous frame if it has not changed, and must not be modified.
	Cluster *Cluster
	Auth    Auth
	// Current is set if the frame includes every change that was committed more than Age before the
	// member sent it. It is set in heartbeats and in answers to subscriptions and Request.Sync.
	Current bool
	Age     time.Duration
	// Ack, if not 0, asks the client to send this value in Request.Ack as soon as it answers
	// queries from this frame.
	Ack uint64
	// Synced is the highest value of Request.Sync that this frame answers, or 0.
	Synced  uint64
	Updates []Update
}
