package discovery

import "github.com/musterhq/muster/internal/registry"

// Instance is one running copy of a service. [Announce] needs only Svc, and Endpoints or Worker.
type Instance struct {
	// ID, NS and Svc are the instance ID, namespace and service name. Each is one DNS label.
	ID, NS, Svc string
	// Node is the DNS label of the host that runs the instance. The default is the name of the agent
	// that the client connects to, if that is on this host, and else the host name's first label.
	Node string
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
	// DNSTTLHint, if not 0, asks DNS servers for a TTL of at most this many seconds, so that cached
	// answers expire while the instance drains. The smallest hint of a service's instances applies
	// to the whole service, unless its policy or the DNS server's configuration sets a TTL.
	DNSTTLHint uint32
	// Hostname is the host name of the machine or container. It is informational.
	Hostname string
	// Source says where the instance's definition came from. AnnounceLeader sets it to name the
	// election and the term.
	Source string
	// Worker is set for an instance without a port. A worker has no Endpoints, and is left out of
	// instance lists unless the caller requests workers. Addr is the worker's address, if known.
	Worker bool
	Addr   string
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
}

// String formats the endpoint as in http=10.0.0.7:8080/tcp.
func (e *Endpoint) String() string { return new(e.record()).String() }

// Locality describes where an instance or a caller runs.
type Locality struct {
	Region, Zone, Host string
	Labels             map[string]string
}

// Zeros records which numeric fields of an instance are explicitly set to 0, as opposed to omitted.
type Zeros struct{ Weight, WarnWeight, Priority bool }

// Ref names an instance.
type Ref struct{ NS, Svc, ID string }

// String formats the name as in default/web/web-1.
func (r Ref) String() string { return registry.Ref(r).String() }

// InstanceKey returns the key of the instance's record.
func (r Ref) InstanceKey() string { return registry.Ref(r).InstanceKey() }

// Naming holds the cluster's DNS zone and data centre. Both are part of every DNS name, so they
// limit how long an instance's names may be.
type Naming struct {
	Zone string // "muster.internal." if empty
	DC   string // "dc1" if empty
}

// ErrInvalid is wrapped by all validation errors.
var ErrInvalid = registry.ErrInvalid

// Ref returns the instance's name.
func (i *Instance) Ref() Ref { return Ref{NS: i.NS, Svc: i.Svc, ID: i.ID} }

// Normalize fills in the defaults, as Announce does: namespace "default", state UP, weight 100, warn
// weight a tenth of the weight, priority 10 and protocol tcp. It converts names to lower case,
// because DNS is case-insensitive.
func (i *Instance) Normalize() {
	r := i.record()
	r.Normalize()
	*i = instanceOf(r)
}

// Validate reports all invalid fields of a normalized instance, each with its remedy. It rejects
// names that are not one DNS label or are reserved words in DNS names, DNS names of more than 253
// characters under n, unspecified addresses and values that are too long.
func (i *Instance) Validate(n Naming) error { return new(i.record()).Validate(registry.Naming(n)) }

// Encode returns the stored form, which is JSON. Equal instances give equal bytes.
func (i *Instance) Encode() []byte { return new(i.record()).Encode() }

// MarshalJSON implements json.Marshaler by calling Encode.
func (i Instance) MarshalJSON() ([]byte, error) { return i.Encode(), nil }
