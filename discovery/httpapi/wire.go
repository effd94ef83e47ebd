package httpapi

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// Endpoint is one address and port on which an instance listens.
type Endpoint struct {
	Name   string `json:"name,omitempty" doc:"The port's name, such as http. Required if there are several endpoints."`
	Proto  string `json:"proto,omitempty" doc:"tcp (default) or udp."`
	Addr   string `json:"addr" doc:"The IP address or host name that clients connect to."`
	Port   uint32 `json:"port"`
	App    string `json:"app,omitempty" doc:"The application protocol, such as h2c. Informational."`
	Weight uint32 `json:"weight,omitempty" doc:"Overrides the instance's weight."`

	zero bool // the weight is explicitly 0
}

// About holds the fields that an instance provides when it registers.
type About struct {
	Endpoints  []Endpoint        `json:"endpoints" doc:"In a response, the default port comes first."`
	Tags       []string          `json:"tags,omitempty"`
	Meta       map[string]string `json:"meta,omitempty"`
	Version    string            `json:"version,omitempty" doc:"The software's version."`
	Node       string            `json:"node,omitempty" doc:"The host that the instance runs on."`
	Region     string            `json:"region,omitempty"`
	Zone       string            `json:"zone,omitempty"`
	Weight     uint32            `json:"weight,omitempty" doc:"The instance's relative share of the traffic. The default is 100."`
	WarnWeight uint32            `json:"warn_weight,omitempty" doc:"The weight while the status is WARNING. The default is a tenth of weight."`
	Priority   uint32            `json:"priority,omitempty" doc:"Higher for a standby. The default is 10."`

	TaggedAddrs map[string]string `json:"tagged_addrs,omitempty" doc:"Other addresses by name. Linked data centres use the address named 'wan'."`
}

// Condition is the health of an instance.
type Condition struct {
	Status string `json:"status,omitempty" doc:"PASSING, WARNING or CRITICAL. A report may be DRAINING."`
	Reason string `json:"reason,omitempty" doc:"Why the status is not PASSING, in at most 120 bytes."`
}

// Report is the request body of a health report.
type Report struct {
	Condition
	Lease string `json:"lease,omitempty" doc:"The registration's lease. If set, the report fails when the instance is attached to another lease."`
}

// Registration is the body that registers an instance.
type Registration struct {
	About
	Condition
	TTL   int64  `json:"ttl,omitempty" doc:"The lease TTL in seconds, or a duration string such as 30s. The default is 30."`
	Lease string `json:"lease,omitempty" doc:"An existing lease to use, so that one renewal covers several registrations."`
}

// Override is an operator's change to the state or weight of an instance. It survives restarts of
// the service and its registrar.
type Override struct {
	State  string `json:"state,omitempty" doc:"Either 'drain' or 'maintenance', which take the instance out of traffic. If omitted, the instance keeps getting traffic."`
	Weight uint32 `json:"weight,omitempty" doc:"Overrides the instance's weight."`
	Decision
}

// Decision holds the duration, author and reason of an override.
type Decision struct {
	For    int64  `json:"for,omitempty" only:"writeOnly" doc:"The duration in seconds, or a duration string such as 30m. The default is one day."`
	Until  int64  `json:"until,omitempty" only:"readOnly" doc:"The expiry time in Unix seconds."`
	By     string `json:"by,omitempty" doc:"The author of the override. The default is the client's address."`
	Reason string `json:"reason,omitempty"`
	Rev    int64  `json:"rev,omitempty" only:"readOnly" doc:"The revision at which the override was stored, for min_rev and /v1/heard."`
}

// Heard lists the clients that have not yet been sent the changes up to a revision.
type Heard struct {
	Late []string `json:"late" doc:"The addresses of this member's clients that have not been sent the change, or the text 'this member' if the member has not received it."`
	TTL  uint32   `json:"ttl" doc:"How many seconds resolvers may keep earlier DNS answers cached."`
}

// Node is a host that has instances or a recorded address.
type Node struct {
	Node      string `json:"node"`
	Instances int    `json:"instances"`
	Serving   int    `json:"serving" doc:"The number of instances that get traffic."`
	Address   string `json:"address,omitempty" doc:"The host's own IP address or host name, if its agent has recorded one."`
}

// Nodes is the list of all nodes.
type Nodes struct {
	Rev   int64  `json:"rev"`
	Nodes []Node `json:"nodes"`
}

// Grant describes a granted or renewed lease.
type Grant struct {
	Lease      string  `json:"lease"`
	TTL        int64   `json:"ttl" doc:"Seconds until the lease expires."`
	RenewEvery float64 `json:"renew_every" doc:"The recommended renewal interval in seconds."`
	Rev        int64   `json:"rev,omitempty" doc:"The revision of the registration, for min_rev."`
}

// Instance is an instance in a lookup response.
type Instance struct {
	ID        string `json:"id"`
	Service   string `json:"service"`
	Namespace string `json:"namespace"`
	DC        string `json:"dc,omitempty" doc:"The linked data centre of the instance. Omitted for the local one."`
	Status    string `json:"status" doc:"PASSING, WARNING, CRITICAL, STARTING, DRAINING, MAINTENANCE, SUSPECT (its lease is overdue, but is kept temporarily because many leases are overdue at once) or UNKNOWN."`
	Serving   bool   `json:"serving" doc:"Whether the instance gets traffic."`
	Reason    string `json:"reason,omitempty" doc:"Why the status is not PASSING."`
	About
	Override *Override `json:"override,omitempty"`
	Rev      int64     `json:"rev" doc:"The revision of the instance's last change."`

	OriginalName string `json:"original_name,omitempty" doc:"The service name that the user specified, if that name is not a DNS label."`
	OriginalID   string `json:"original_id,omitempty" doc:"The ID that the user specified, if the id field was derived from it."`
}

// Service is a service with the instances that match the request.
type Service struct {
	Service   string     `json:"service"`
	Namespace string     `json:"namespace"`
	Rev       int64      `json:"rev" doc:"The revision of the response."`
	Reset     bool       `json:"reset,omitempty" doc:"On a resumed stream: the missed changes are unavailable, so this snapshot replaces the client's state."`
	Age       int64      `json:"age,omitempty" doc:"The age of a stale result in seconds. Only streams set it; lookups use the Age header instead."`
	Instances []Instance `json:"instances"`
}

// Change is a stream event that updates the preceding snapshot.
type Change struct {
	Service   string     `json:"service"`
	Namespace string     `json:"namespace"`
	Rev       int64      `json:"rev"`
	Changed   []Instance `json:"changed,omitempty" doc:"The new and changed instances."`
	Removed   []string   `json:"removed,omitempty" doc:"The IDs of instances that were removed or no longer match the filter."`
	Age       int64      `json:"age,omitempty" doc:"The age of the result in seconds, if it is stale."`
}

// Bookmark is a stream heartbeat. It confirms that the client is up to date at Rev.
type Bookmark struct {
	Rev int64 `json:"rev"`
	Age int64 `json:"age,omitempty" doc:"The age in seconds of the stalest service on the stream, if any is stale."`
}

// Summary is one entry in the list of services.
type Summary struct {
	Service   string `json:"service"`
	Namespace string `json:"namespace"`
	Instances int    `json:"instances"`
	Serving   int    `json:"serving" doc:"The number of instances that get traffic."`
	Workers   int    `json:"workers,omitempty" doc:"The number of additional instances without endpoints."`

	// Verdict is the state of the service, judged by its confirmed instances and workers.
	Verdict string `json:"verdict" doc:"healthy, degraded, silent, down, withdrawn, changing or empty."`

	Passing      int    `json:"passing" doc:"The number of instances with the status PASSING."`
	Warning      int    `json:"warning" doc:"The number of instances with the status WARNING."`
	Critical     int    `json:"critical" doc:"The number of instances with the status CRITICAL, even if they get traffic."`
	Protected    bool   `json:"protected" doc:"Whether failing instances stay in traffic, for lack of others."`
	OriginalName string `json:"original_name,omitempty" doc:"The service name that the user specified, if that name is not a DNS label."`
}

// Services is the list of all services.
type Services struct {
	Rev      int64     `json:"rev"`
	Services []Summary `json:"services"`

	// Tags is set on request. Its keys have the form SERVICE.NAMESPACE.
	Tags map[string][]string `json:"tags,omitempty" doc:"The first 20 tags of each SERVICE.NAMESPACE, sorted."`
}

// instance converts the registration to the stored record.
func (r *Registration) instance(ref registry.Ref) registry.Instance {
	in := registry.Instance{
		ID: ref.ID, NS: ref.NS, Svc: ref.Svc, Owner: owner,
		Node: r.Node, Version: r.Version, Tags: r.Tags, Meta: r.Meta, TaggedAddrs: r.TaggedAddrs,
		Weight: r.Weight, WarnWeight: r.WarnWeight, Priority: r.Priority,
		Locality: registry.Locality{Region: r.Region, Zone: r.Zone},
	}
	for _, e := range r.Endpoints {
		in.Endpoints = append(in.Endpoints,
			registry.Endpoint{Name: e.Name, Proto: e.Proto, Addr: e.Addr, Port: e.Port, App: e.App, Weight: e.Weight})
	}
	return in
}

// markZeros records which numbers in the raw JSON of a registration are explicitly 0. The
// Registration type cannot tell an explicit 0 from an omitted number, which gets a default.
func markZeros(in *registry.Instance, raw []byte) {
	type numbers struct {
		Weight     *uint32 `json:"weight"`
		WarnWeight *uint32 `json:"warn_weight"`
		Priority   *uint32 `json:"priority"`
	}
	var given struct {
		numbers
		Endpoints []numbers `json:"endpoints"`
	}
	if json.Unmarshal(raw, &given) != nil {
		return // unreachable: raw has already been decoded once
	}
	zero := func(n *uint32) bool { return n != nil && *n == 0 }
	in.Zero = registry.Zeros{
		Weight: zero(given.Weight), WarnWeight: zero(given.WarnWeight), Priority: zero(given.Priority),
	}
	for k := range in.Endpoints {
		in.Endpoints[k].ZeroWeight = zero(given.Endpoints[k].Weight)
	}
}

type plain Instance

// instanceJSON is the JSON form of Instance. It always includes the weights and priority, because
// clients would read an omitted 0 as the default.
type instanceJSON struct {
	plain
	Weight     uint32 `json:"weight" doc:"The instance's relative share of the traffic."`
	WarnWeight uint32 `json:"warn_weight" doc:"The weight while the status is WARNING."`
	Priority   uint32 `json:"priority" doc:"Only the lowest available priority gets traffic."`
}

// MarshalJSON implements json.Marshaler.
func (i Instance) MarshalJSON() ([]byte, error) {
	return json.Marshal(instanceJSON{plain(i), i.Weight, i.WarnWeight, i.Priority})
}

// MarshalJSON implements json.Marshaler. It includes a weight of 0 only if that was set explicitly.
func (e Endpoint) MarshalJSON() ([]byte, error) {
	type plain Endpoint
	if !e.zero {
		return json.Marshal(plain(e))
	}
	return json.Marshal(struct {
		plain
		Weight uint32 `json:"weight"`
	}{plain: plain(e)})
}

// toInstance converts v to its response form. It includes only the fields that the caller may see.
func (s visibility) toInstance(v *catalog.InstanceView) Instance {
	in := &v.Instance
	out := Instance{
		ID: in.ID, Service: in.Svc, Namespace: in.NS, DC: in.DC, Status: s.status(v).String(), Serving: v.Serving, Rev: v.Rev,
		OriginalName: in.OriginalName, OriginalID: in.OriginalID,
		Endpoints: make([]Endpoint, 0, len(in.Endpoints)), Tags: in.Tags, Meta: in.Meta,
		Version: in.Version, Node: in.Node, TaggedAddrs: in.TaggedAddrs,
		Region: in.Locality.Region, Zone: in.Locality.Zone, Weight: in.WeightAt(nil, registry.StatusPassing),
		WarnWeight: in.WarnWeight, Priority: in.PriorityOrDefault(),
	}
	if in.WarnWeight == 0 && !in.Zero.WarnWeight { // a record written by hand may lack the default
		out.WarnWeight = in.WeightAt(nil, registry.StatusWarning)
	}
	if v.Health != nil && s.health {
		out.Reason = v.Health.Reason
	}
	if o := v.Override; o != nil {
		out.Weight = cmp.Or(o.Weight, out.Weight)
		if s.overrides {
			out.Override = toOverride(o)
		}
		if o.Admin != "" && s.overrides {
			out.Reason = o.Reason
		}
	}
	chosen := in.DefaultEndpoint("")
	for k, e := range in.Endpoints {
		at := k
		if &in.Endpoints[k] == chosen {
			at = 0
		}
		out.Endpoints = slices.Insert(out.Endpoints, at, Endpoint{
			Name: e.Name, Proto: e.Proto, Addr: e.Addr, Port: e.Port, App: e.App, Weight: e.Weight, zero: e.ZeroWeight,
		})
	}
	return out
}

func toOverride(o *registry.Override) *Override {
	return &Override{State: o.Admin, Weight: o.Weight, Until: o.UntilUnix, By: o.By, Reason: o.Reason}
}

// health converts c to the stored record, or returns nil if c is empty.
func (c *Condition) health() (*registry.Health, error) {
	if c.Status == "" && c.Reason == "" {
		return nil, nil //nolint:nilnil // an instance without a health record is passing
	}
	checks := []registry.Status{registry.StatusPassing, registry.StatusWarning, registry.StatusCritical}
	i := slices.IndexFunc(checks, func(s registry.Status) bool {
		return strings.EqualFold(s.String(), cmp.Or(c.Status, "PASSING"))
	})
	if i < 0 {
		return nil, &registry.FieldError{
			Field: "status", Problem: "is not a valid health status", Remedy: "use PASSING, WARNING or CRITICAL",
		}
	}
	if len(c.Reason) > registry.MaxReason {
		return nil, &registry.FieldError{Field: "reason", Problem: "is too long", Remedy: "use at most 120 bytes"}
	}
	return &registry.Health{Status: checks[i], Reason: c.Reason, Answered: !checks[i].Serving()}, nil
}
