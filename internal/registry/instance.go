package registry

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// The defaults that Normalize fills in. The SRV weight (100) and priority (10) are the same as in
// SkyDNS.
const (
	DefaultNamespace = "default"
	DefaultProto     = "tcp"
	DefaultWeight    = 100
	DefaultPriority  = 10
)

// State is the lifecycle state that an instance declares, independent of its checks. The zero value
// means up, so a hand-written record with only an endpoint gets traffic.
type State uint8

// The lifecycle states of an instance. Their numbers match the enum in the planned binary format.
const (
	StateUnset State = iota
	StateStarting
	StateUp
	StateDraining
)

var stateNames = [...]string{"", "STARTING", "UP", "DRAINING"}

func (s State) String() string {
	if int(s) < len(stateNames) {
		if s == StateUnset {
			return "UP"
		}
		return stateNames[s]
	}
	return fmt.Sprintf("STATE_%d", uint8(s))
}

// An Endpoint is one address and port on which an instance listens. An instance may have several
// endpoints, so there is no need to define a separate service for each port.
type Endpoint struct {
	// Name is a DNS label such as "http", used as _name in SRV queries. It may be empty if the
	// instance has only one endpoint.
	Name string
	// Proto is the transport protocol, used as the second label in SRV queries. The default is
	// "tcp".
	Proto string
	// Addr is an IPv4 or IPv6 address without zone, or a host name.
	Addr string
	// Port is 1 to 65535.
	Port uint32
	// App is the application protocol, such as "h2c". It is informational.
	App string
	// Weight overrides the instance's weight for this endpoint. 0 means no override unless
	// ZeroWeight is set.
	Weight     uint32
	ZeroWeight bool

	unknown string
}

// String formats the endpoint as in http=10.0.0.7:8080/tcp.
func (e *Endpoint) String() string {
	s := net.JoinHostPort(e.Addr, strconv.FormatUint(uint64(e.Port), 10)) + "/" + e.Proto
	if e.Name != "" {
		s = e.Name + "=" + s
	}
	return s
}

// IP returns the endpoint's address if it is an IP address, and false if it is a host name.
func (e *Endpoint) IP() (netip.Addr, bool) {
	ip, err := netip.ParseAddr(e.Addr)
	if err != nil {
		return netip.Addr{}, false
	}
	return ip.Unmap(), true
}

// Locality describes where an instance runs.
type Locality struct {
	Region, Zone, Host string
	Labels             map[string]string

	unknown string
}

// IsZero reports whether no field is set.
func (l *Locality) IsZero() bool {
	return l.Region == "" && l.Zone == "" && l.Host == "" && len(l.Labels) == 0 && l.unknown == ""
}

// Instance is the stored record of one running copy of a service. Package discovery has a type of
// the same name, with the fields that a user sets.
type Instance struct {
	// ID, NS and Svc are the instance ID, namespace and service name. Each is one DNS label.
	ID, NS, Svc string
	// Node is the DNS label of the host that runs the instance.
	Node string
	// NodeAssumed is set if Node is a program's default, which the cluster has not verified. It may
	// name a pod or a job, so it serves for drains but is no evidence of a host. See KnownNode.
	NodeAssumed bool
	// Version is the software's version, free text.
	Version string
	// Tags are used to filter instances. The DNS name v2.tag.web.svc resolves to the instances of
	// web tagged v2.
	Tags []string
	// Meta holds arbitrary key-value pairs. DNS serves them as TXT records.
	Meta map[string]string
	// Endpoints lists the addresses on which the instance listens.
	Endpoints []Endpoint
	// TaggedAddrs holds additional addresses of the instance, keyed by a name such as "wan".
	TaggedAddrs map[string]string
	// Weight is the SRV weight while the instance is passing. WarnWeight is the SRV weight while
	// its status is warning. Priority is the SRV priority; clients try lower values first.
	Weight, WarnWeight, Priority uint32
	// Zero records which of Weight, WarnWeight and Priority are explicitly 0. A value of 0 that is
	// not recorded here selects the default.
	Zero Zeros
	// Locality describes where the instance runs.
	Locality Locality
	// State is the lifecycle state that the instance declares.
	State State
	// FollowsDrain is set if the instance is draining only because the targets of an alias check are
	// drained. Unlike a shutdown, that may last.
	FollowsDrain bool
	// AgentDrained is set if the instance is draining only because the agent that registers it is
	// drained. That, too, may last.
	AgentDrained bool
	// DNSTTLHint, if not 0, asks DNS servers for a TTL of at most this many seconds, so that cached
	// answers expire while the instance drains. The smallest hint of a service's instances applies
	// to the whole service, unless its policy or the DNS server's configuration sets a TTL.
	DNSTTLHint uint32
	// StartUnixMS is the time of the first registration, in Unix milliseconds.
	StartUnixMS int64
	// Owner names the registrar that maintains the record, and Epoch increases each time that
	// registrar restarts. A registrar with the same Owner and a greater Epoch may take the record
	// over. A registrar with a different Owner may not. Two registrars therefore never keep
	// overwriting each other.
	Owner string
	Epoch uint64
	// Hostname is the host name of the machine or container. It is informational.
	Hostname string
	// OriginalName and OriginalID are the service name and the ID as the user gave them. They are
	// set only if Svc and ID had to be derived from them; see Label and LocalID.
	OriginalName, OriginalID string
	// Source says where the agent found the instance's definition, such as "docker". It is empty
	// for the configuration file. AnnounceLeader sets it to name the election and the term.
	Source string
	// Consul is set if the instance was defined in Consul's terms. It is a JSON object that lets
	// Consul's API show the definition as it was given. Its contents are private to Muster.
	Consul string
	// Worker is set for an instance without a port. A worker has no Endpoints, and is left out of
	// instance lists unless the caller requests workers. Addr is the worker's address, if known.
	Worker bool
	Addr   string
	// DC is the data centre of an instance that was copied from another cluster, and empty
	// otherwise. It is not stored.
	DC string

	unknown string
	// newerState holds the raw JSON value of State if this release does not recognize that value.
	newerState string
}

// Zeros records which numeric fields of an instance are explicitly set to 0, as opposed to omitted.
type Zeros struct{ Weight, WarnWeight, Priority bool }

// Ref returns the instance's name.
func (i *Instance) Ref() Ref { return Ref{NS: i.NS, Svc: i.Svc, ID: i.ID} }

// KnownNode returns the host whose failure the instance's expiry suggests, or "" if there is none.
func (i *Instance) KnownNode() string {
	if i.NodeAssumed {
		return ""
	}
	return i.Node
}

// Normalize fills in the defaults so that the stored record is explicit: namespace "default", state
// UP, weight 100, warn weight a tenth of the weight, priority 10 and protocol tcp. It converts
// names to lower case, because DNS is case-insensitive.
func (i *Instance) Normalize() {
	i.ID, i.NS, i.Svc, i.Node = strings.ToLower(i.ID), strings.ToLower(i.NS), strings.ToLower(i.Svc), strings.ToLower(i.Node)
	i.NS, i.State = cmp.Or(i.NS, DefaultNamespace), cmp.Or(i.State, StateUp)
	if i.Weight == 0 && !i.Zero.Weight {
		i.Weight = DefaultWeight
	}
	if i.WarnWeight == 0 && !i.Zero.WarnWeight {
		i.WarnWeight = max(1, i.Weight/10)
	}
	if i.Priority == 0 && !i.Zero.Priority {
		i.Priority = DefaultPriority
	}
	i.Endpoints = slices.Clone(i.Endpoints) // the caller may share the slice
	for k := range i.Endpoints {
		e := &i.Endpoints[k]
		e.Name, e.Proto = strings.ToLower(e.Name), strings.ToLower(cmp.Or(e.Proto, DefaultProto))
	}
}

// WeightAt returns the weight that SRV records and load balancers use for endpoint e of the
// instance when its effective status is st, with defaults applied. e may be nil. An endpoint with
// weight 0 gets traffic only as a last resort.
func (i *Instance) WeightAt(e *Endpoint, st Status) uint32 {
	w := i.Weight
	if w == 0 && !i.Zero.Weight {
		w = DefaultWeight
	}
	if e != nil && (e.Weight != 0 || e.ZeroWeight) {
		w = e.Weight
	}
	if st == StatusWarning && w > 0 {
		if i.WarnWeight != 0 || i.Zero.WarnWeight {
			return min(w, i.WarnWeight)
		}
		return max(1, w/10)
	}
	return w
}

// PriorityOrDefault returns the SRV priority, or DefaultPriority if none is set.
func (i *Instance) PriorityOrDefault() uint32 {
	if i.Priority == 0 && !i.Zero.Priority {
		return DefaultPriority
	}
	return i.Priority
}

// KeepUnknown copies the unknown fields of old into i, which is about to replace it. Endpoints are
// matched by name, protocol and address. Unknown fields that i already has take precedence.
func (i *Instance) KeepUnknown(old *Instance) {
	i.unknown = cmp.Or(i.unknown, old.unknown)
	i.Locality.unknown = cmp.Or(i.Locality.unknown, old.Locality.unknown)
	for k := range i.Endpoints {
		e := &i.Endpoints[k]
		for j := range old.Endpoints {
			o := &old.Endpoints[j]
			if e.unknown == "" && e.Name == o.Name && e.Proto == o.Proto && e.Addr == o.Addr {
				e.unknown = o.unknown
			}
		}
	}
}
