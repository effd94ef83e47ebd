package httpapi

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
)

// Endpoint is one address and port on which an instance listens.
type Endpoint struct {
	Name   string `json:"name,omitempty" doc:"The port's name, such as http. Needed if there are several."`
	Proto  string `json:"proto,omitempty" doc:"tcp (default) or udp."`
	Addr   string `json:"addr" doc:"The IP address or host name that clients connect to."`
	Port   uint32 `json:"port"`
	App    string `json:"app,omitempty" doc:"The application's protocol, such as h2c; informative."`
	Weight uint32 `json:"weight,omitempty" doc:"Instead of the instance's."`

	zero bool // the weight is 0, not left out
}

// About is what an instance says of itself.
type About struct {
	Endpoints  []Endpoint        `json:"endpoints"`
	Tags       []string          `json:"tags,omitempty"`
	Meta       map[string]string `json:"meta,omitempty"`
	Version    string            `json:"version,omitempty" doc:"The software's version."`
	Node       string            `json:"node,omitempty" doc:"The host it runs on."`
	Region     string            `json:"region,omitempty"`
	Zone       string            `json:"zone,omitempty"`
	Weight     uint32            `json:"weight,omitempty" doc:"Its share of the traffic, 100 if left out."`
	WarnWeight uint32            `json:"warn_weight,omitempty" doc:"Its share while WARNING, a tenth of weight if left out."`
	Priority   uint32            `json:"priority,omitempty" doc:"The lowest is tried first, 10 if left out."`

	TaggedAddrs map[string]string `json:"tagged_addrs,omitempty" doc:"Other addresses by name. Linked data centres use the one named wan."`
}

// Condition is what is known of an instance's health.
type Condition struct {
	Status string `json:"status,omitempty" doc:"PASSING, WARNING or CRITICAL."`
	Reason string `json:"reason,omitempty" doc:"Why it isn't PASSING, at most 120 bytes."`
}

// Report is the body that says how an instance is.
type Report struct {
	Condition
	Lease string `json:"lease,omitempty" doc:"The lease it was registered with: a program that has lost its registration then says nothing about who holds it now."`
}

// Registration is the body that registers an instance.
type Registration struct {
	About
	Condition
	TTL   int64  `json:"ttl,omitempty" doc:"How many seconds the registration outlives its last renewal, 30 if left out; also as text: 30s."`
	Lease string `json:"lease,omitempty" doc:"A lease of an earlier registration, to renew both at once."`
}

// Override is an operator's decision about an instance. No restart of the service or its registrar undoes it.
type Override struct {
	State  string `json:"state,omitempty" doc:"drain or maintenance: out of traffic. Left out: it stays in."`
	Weight uint32 `json:"weight,omitempty" doc:"Instead of the instance's own."`
	Decision
}

// Decision says until when, by whom and why something was decided.
type Decision struct {
	For    int64  `json:"for,omitempty" only:"writeOnly" doc:"How many seconds it lasts, a day if left out; also as text: 30m."`
	Until  int64  `json:"until,omitempty" only:"readOnly" doc:"When it ends, in seconds since 1970."`
	By     string `json:"by,omitempty" doc:"Who decided; the address that asked if left out."`
	Reason string `json:"reason,omitempty"`
	Rev    int64  `json:"rev,omitempty" only:"readOnly" doc:"In the answer to a request: the revision from which it counts, for min_rev and /v1/heard."`
}

// Heard says who has yet to be sent what happened up to a revision.
type Heard struct {
	Late []string `json:"late" doc:"Those clients of this member, by address, that have yet to be sent it; this member itself if it has yet to hear."`
	TTL  uint32   `json:"ttl" doc:"For how many seconds resolvers may go on with earlier DNS answers."`
}

// Node is a host with instances.
type Node struct {
	Node      string `json:"node"`
	Instances int    `json:"instances"`
	Serving   int    `json:"serving" doc:"How many of them get traffic."`
}

// Nodes is the list of all nodes.
type Nodes struct {
	Rev   int64  `json:"rev"`
	Nodes []Node `json:"nodes"`
}

// Grant says until when a lease lives.
type Grant struct {
	Lease      string  `json:"lease"`
	TTL        int64   `json:"ttl" doc:"Seconds that it lives from now on."`
	RenewEvery float64 `json:"renew_every" doc:"How often to renew it, in seconds."`
	Rev        int64   `json:"rev,omitempty" doc:"The revision of the registration, for min_rev."`
}

// Instance is an instance as it is found.
type Instance struct {
	ID        string `json:"id"`
	Service   string `json:"service"`
	Namespace string `json:"namespace"`
	DC        string `json:"dc,omitempty" doc:"The linked data centre that it runs in; left out for the own one."`
	Status    string `json:"status" doc:"PASSING, WARNING, CRITICAL, STARTING, DRAINING, MAINTENANCE, SUSPECT (its registrar isn't heard of, nor are many others: it is kept for a while) or UNKNOWN."`
	Serving   bool   `json:"serving" doc:"Whether it gets traffic."`
	Reason    string `json:"reason,omitempty" doc:"Why its status isn't PASSING."`
	About
	Override *Override `json:"override,omitempty"`
	Rev      int64     `json:"rev" doc:"The revision of its last change."`

	OriginalName string `json:"original_name,omitempty" doc:"The service's name as it was given, if that is no DNS label."`
	OriginalID   string `json:"original_id,omitempty" doc:"The id as it was given, if id was derived from it."`
}

// Service is a service with those of its instances that were asked for.
type Service struct {
	Service   string     `json:"service"`
	Namespace string     `json:"namespace"`
	Rev       int64      `json:"rev" doc:"The revision that this shows."`
	Reset     bool       `json:"reset,omitempty" doc:"On a stream that was resumed: what has changed since is no longer known, forget what you have."`
	Age       int64      `json:"age,omitempty" doc:"On a stream, if the result is stale: its age in seconds. Lookups have the header Age instead."`
	Instances []Instance `json:"instances"`
}

// Change is what a stream says after its snapshot.
type Change struct {
	Service   string     `json:"service"`
	Namespace string     `json:"namespace"`
	Rev       int64      `json:"rev"`
	Changed   []Instance `json:"changed,omitempty" doc:"New ones, and those that have changed."`
	Removed   []string   `json:"removed,omitempty" doc:"The ids of those that are gone, or no longer what was asked for."`
	Age       int64      `json:"age,omitempty" doc:"If the result is stale: its age in seconds."`
}

// Bookmark is a stream's sign of life: nothing has changed up to rev.
type Bookmark struct {
	Rev int64 `json:"rev"`
	Age int64 `json:"age,omitempty" doc:"If any service of the stream is stale: the greatest age in seconds."`
}

// Summary is a service in the list of all.
type Summary struct {
	Service   string `json:"service"`
	Namespace string `json:"namespace"`
	Instances int    `json:"instances"`
	Serving   int    `json:"serving" doc:"How many of them get traffic."`
	Workers   int    `json:"workers,omitempty" doc:"How many more instances have no endpoints."`
}

// Services is the list of all services.
type Services struct {
	Rev      int64     `json:"rev"`
	Services []Summary `json:"services"`
}

// instance makes the record that is stored.
func (r *Registration) instance(ref discovery.Ref) discovery.Instance {
	in := discovery.Instance{
		ID: ref.ID, NS: ref.NS, Svc: ref.Svc, Owner: owner,
		Node: r.Node, Version: r.Version, Tags: r.Tags, Meta: r.Meta, TaggedAddrs: r.TaggedAddrs,
		Weight: r.Weight, WarnWeight: r.WarnWeight, Priority: r.Priority,
		Locality: discovery.Locality{Region: r.Region, Zone: r.Zone},
	}
	for _, e := range r.Endpoints {
		in.Endpoints = append(in.Endpoints, discovery.Endpoint{Name: e.Name, Proto: e.Proto, Addr: e.Addr, Port: e.Port, App: e.App, Weight: e.Weight})
	}
	return in
}

// markZeros notes which numbers a registration says are 0. Left out, they have a default, and the body's type doesn't tell the two apart.
func markZeros(in *discovery.Instance, raw []byte) {
	type numbers struct {
		Weight     *uint32 `json:"weight"`
		WarnWeight *uint32 `json:"warn_weight"`
		Priority   *uint32 `json:"priority"`
	}
	var said struct {
		numbers
		Endpoints []numbers `json:"endpoints"`
	}
	if json.Unmarshal(raw, &said) != nil {
		return // not reached: it has been read before
	}
	zero := func(n *uint32) bool { return n != nil && *n == 0 }
	in.Zero = discovery.Zeros{Weight: zero(said.Weight), WarnWeight: zero(said.WarnWeight), Priority: zero(said.Priority)}
	for k := range in.Endpoints {
		in.Endpoints[k].ZeroWeight = zero(said.Endpoints[k].Weight)
	}
}

type plain Instance

// told is how an Instance is written: it always says how it is to be chosen. Left out, a 0 would be taken for the default.
type told struct {
	plain
	Weight     uint32 `json:"weight" doc:"Its share of the traffic."`
	WarnWeight uint32 `json:"warn_weight" doc:"Its share while WARNING."`
	Priority   uint32 `json:"priority" doc:"The lowest is tried first."`
}

// MarshalJSON implements json.Marshaler.
func (i Instance) MarshalJSON() ([]byte, error) {
	return json.Marshal(told{plain(i), i.Weight, i.WarnWeight, i.Priority})
}

// MarshalJSON implements json.Marshaler: a weight of 0 is told, one that was left out isn't.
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

// found describes an instance to who looks it up, as far as he may see.
func (s sight) found(v *catalog.InstanceView) Instance {
	in := &v.Instance
	out := Instance{
		ID: in.ID, Service: in.Svc, Namespace: in.NS, DC: in.DC, Status: s.status(v).String(), Serving: v.Serving, Rev: v.Rev,
		OriginalName: in.OriginalName, OriginalID: in.OriginalID,
		About: About{
			Endpoints: make([]Endpoint, 0, len(in.Endpoints)), Tags: in.Tags, Meta: in.Meta, Version: in.Version, Node: in.Node, TaggedAddrs: in.TaggedAddrs,
			Region: in.Locality.Region, Zone: in.Locality.Zone, Weight: in.WeightAt(nil, discovery.StatusPassing), WarnWeight: in.WarnWeight, Priority: in.PriorityOrDefault(),
		},
	}
	if in.WarnWeight == 0 && !in.Zero.WarnWeight { // a record written by hand
		out.WarnWeight = in.WeightAt(nil, discovery.StatusWarning)
	}
	if v.Health != nil && s.health {
		out.Reason = v.Health.Reason
	}
	if o := v.Override; o != nil {
		out.Weight = cmp.Or(o.Weight, out.Weight)
		if s.decisions {
			out.Override = decided(o)
		}
		if o.Admin != "" && s.decisions {
			out.Reason = o.Reason
		}
	}
	for _, e := range in.Endpoints {
		out.Endpoints = append(out.Endpoints, Endpoint{Name: e.Name, Proto: e.Proto, Addr: e.Addr, Port: e.Port, App: e.App, Weight: e.Weight, zero: e.ZeroWeight})
	}
	return out
}

func decided(o *discovery.Override) *Override {
	return &Override{State: o.Admin, Weight: o.Weight, Decision: Decision{Until: o.UntilUnix, By: o.By, Reason: o.Reason}}
}

// health makes the record that is stored, nil if nothing is said.
func (c *Condition) health() (*discovery.Health, error) {
	if c.Status == "" && c.Reason == "" {
		return nil, nil //nolint:nilnil // no health record is a state of its own: passing
	}
	checks := []discovery.Status{discovery.StatusPassing, discovery.StatusWarning, discovery.StatusCritical}
	i := slices.IndexFunc(checks, func(s discovery.Status) bool { return strings.EqualFold(s.String(), cmp.Or(c.Status, "PASSING")) })
	if i < 0 {
		return nil, &discovery.FieldError{Field: "status", Problem: "is none that an instance can have", Remedy: "use PASSING, WARNING or CRITICAL"}
	}
	if len(c.Reason) > discovery.MaxReason {
		return nil, &discovery.FieldError{Field: "reason", Problem: "is too long", Remedy: "use at most 120 bytes"}
	}
	return &discovery.Health{Status: checks[i], Reason: c.Reason}, nil
}
