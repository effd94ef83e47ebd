package consul

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar/internal/consuljson"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// The limits of an external node.
const (
	maxExternalServices = 1000
	maxExternalChecks   = 32 // for the node, and for each service
	maxExternalText     = 4096
)

// An externalNode is a node that clients maintain through /v1/catalog, with its services. Its
// methods do no I/O. After an error, the value must be discarded.
//
// The node is stored as an address record, and each service as an instance without a lease. The
// node's checks are repeated in the health of each instance, as an agent does it.
type externalNode struct {
	name     string // as stored
	addr     string // empty if the node has no record
	details  hostrecord.Details
	services map[string]*externalService // by tableKey
}

type externalService struct {
	instance registry.Instance // records sets its field Consul
	given    consuldef.Service // without checks
	checks   map[string]hostrecord.Check
	health   *registry.Health // the stored health, or nil
}

// newExternalNode returns the node with the given record and instances. It ignores the instances
// that are not external.
func newExternalNode(name string, record hostrecord.Address, instances []*catalog.InstanceView) *externalNode {
	n := &externalNode{name: name, services: map[string]*externalService{}}
	if record.Details != nil && record.Details.External {
		n.addr, n.details = record.Addr, *record.Details
		n.details.Checks = slices.Clone(n.details.Checks)
	}
	for _, i := range instances {
		if !consulnode.IsExternal(&i.Instance) {
			continue
		}
		s, id := &externalService{instance: i.Instance, health: i.Health, checks: map[string]hostrecord.Check{}}, consulview.ServiceID(&i.Instance)
		s.given, _ = consuldef.Decode(i.Instance.Consul)
		for stored, status := range consulview.OwnChecks(i.Health) {
			given := s.given.Checks[stored]
			c := hostrecord.Check{
				ID: cmp.Or(given.ID, consuljson.CheckID(id, stored)), Name: given.Name, Notes: given.Notes, Type: given.Type,
				Status: strings.ToLower(status.String()), Output: i.Health.Reports[stored],
				Definition: given.Definition,
			}
			s.checks[c.ID] = c
		}
		n.services[tableKey(i.Instance.NS, id)] = s
	}
	return n
}

var uuid = lazyregexp.New(`^(?i:[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})$`)

// register applies a registration. Services and checks without a namespace belong to ns.
func (n *externalNode) register(q *consuljson.CatalogRegistration, ns string) error {
	if n.addr == "" || !q.SkipNodeUpdate {
		if err := n.describe(q); err != nil {
			return err
		}
	}
	if q.Service != nil {
		ns = strings.ToLower(cmp.Or(q.Service.Namespace, ns))
		if err := n.addService(q.Service.Service, ns); err != nil {
			return err
		}
	}
	checks := slices.Concat(q.Checks, q.Check)
	for _, c := range checks {
		if err := n.addCheck(c, strings.ToLower(cmp.Or(c.Namespace, ns))); err != nil {
			return err
		}
	}
	if len(n.details.Encode()) > hostrecord.MaxDetails {
		return badRequest("the node's metadata and checks are too large: use at most %d bytes in total", hostrecord.MaxDetails)
	}
	return nil
}

// describe replaces the node's own fields.
func (n *externalNode) describe(q *consuljson.CatalogRegistration) error {
	switch {
	case q.Address == "" && q.SkipNodeUpdate:
		return badRequest("node %q does not exist: specify its Address", q.Node)
	case q.Address == "":
		return badRequest("Must provide address if SkipNodeUpdate is not set")
	case q.ID != "" && !uuid.MatchString(q.ID):
		return badRequest("Bad node ID: specify a UUID, or omit the ID")
	case len(q.Node) > registry.MaxText || strings.ContainsFunc(q.Node, unicode.IsControl):
		return badRequest("Node: use at most %d bytes of printable text", registry.MaxText)
	}
	host, _, err := consuljson.SplitAddress(q.Address)
	if err != nil || host == "" {
		host = q.Address // Validate says what is wrong with it
	}
	// A catalog ignores a node whose address would not be valid for an instance.
	like := registry.Instance{
		ID: "a", NS: "a", Svc: "a", Worker: true, Node: n.name,
		Addr: host, Meta: q.NodeMeta, TaggedAddrs: q.TaggedAddresses,
	}
	if err := like.Validate(registry.Naming{}); err != nil {
		return badRequest("node %q: %v", q.Node, err)
	}
	n.addr, n.details = host, hostrecord.Details{External: true, ID: q.ID, Meta: q.NodeMeta, Tagged: q.TaggedAddresses, Locality: q.Locality, Checks: n.details.Checks}
	if host != q.Address {
		n.details.Addr = q.Address
	}
	if q.Node != n.name {
		n.details.Name = q.Node
	}
	return nil
}

// addService adds or replaces a service. A replaced service keeps its checks.
func (n *externalNode) addService(def consuljson.Service, ns string) error {
	if def.Name == "" {
		return badRequest("Must provide service name with ID: set the field Service")
	}
	cfg, err := def.Config()
	if err != nil {
		return badRequest("service %.64q: %v", def.Name, err)
	}
	in := registry.Instance{
		NS: ns, Svc: registry.Label(def.Name), ID: registry.LocalID(n.name, def.ID),
		OriginalID: def.ID, Node: n.name, Owner: hostrecord.ExternalOwner,
		Tags: cfg.Tags, Meta: cfg.Meta, TaggedAddrs: cfg.TaggedAddrs, Weight: cfg.Weight, WarnWeight: cfg.WarnWeight, Zero: cfg.Zero,
	}
	if in.Svc != def.Name {
		in.OriginalName = def.Name
	}
	for _, name := range cfg.Consul.PortOrder(slices.Collect(maps.Keys(cfg.Ports))) {
		in.Endpoints = append(in.Endpoints, registry.Endpoint{Name: name, Addr: cfg.Addr, Port: cfg.Ports[name].Number})
	}
	if in.Worker = len(in.Endpoints) == 0; in.Worker && !cfg.Consul.Unlisted {
		in.Addr = cfg.Addr
	}
	s, key := &externalService{instance: in, given: *cfg.Consul, checks: map[string]hostrecord.Check{}}, tableKey(ns, def.ID)
	if old := n.services[key]; old != nil {
		s.checks, s.health = old.checks, old.health
	} else if len(n.services) >= maxExternalServices {
		return badRequest("the node has reached its limit of %d services: deregister some, or use another node", maxExternalServices)
	}
	n.services[key] = s
	return nil
}

// addCheck adds or replaces a check. A check's ID is unique on the node.
func (n *externalNode) addCheck(given consuljson.CatalogCheck, ns string) error {
	c := hostrecord.Check{
		ID: cmp.Or(given.CheckID, given.Name), Name: redact.Note(given.Name), Notes: redact.Note(given.Notes),
		Type: given.Type, Definition: given.Definition.Stored,
		Status: cmp.Or(given.Status, consulview.Critical),
		Output: probe.Clip(redact.Note(given.Output), maxExternalText),
	}
	_, known := consulview.ParseStatus(c.Status)
	switch {
	case c.ID == "":
		return badRequest("a check has neither a CheckID nor a Name: specify one")
	case max(len(c.ID), len(c.Name), len(c.Type)) > registry.MaxText ||
		strings.ContainsFunc(c.ID, unicode.IsControl) || redact.Text(c.ID) != c.ID:
		return badRequest(
			"a check's CheckID, Name or Type is invalid: use at most %d bytes of printable text without credentials",
			registry.MaxText,
		)
	case len(c.Notes) > maxExternalText:
		return badRequest("check %q: Notes has %d bytes: use at most %d", c.ID, len(c.Notes), maxExternalText)
	case !known:
		return badRequest("check %q: invalid status %.64q: use passing, warning or critical", c.ID, c.Status)
	case given.Node != "" && consulnode.Label(given.Node) != n.name:
		return badRequest("check node %.255q does not match the node of the request: omit it", given.Node)
	}
	n.removeCheck(c.ID, ns)
	count := 0
	if given.ServiceID == "" {
		at, _ := slices.BinarySearchFunc(n.details.Checks, c.ID, func(o hostrecord.Check, id string) int { return strings.Compare(o.ID, id) })
		n.details.Checks = slices.Insert(n.details.Checks, at, c)
		count = len(n.details.Checks)
	} else if s := n.services[tableKey(ns, given.ServiceID)]; s == nil {
		return badRequest("check %q: Missing service registration: register the service %.255q on this node first", c.ID, given.ServiceID)
	} else {
		// IDs that differ only in case are one ID, here and in Consul's catalog.
		stored := consulnode.StoredID(given.ServiceID, c.ID)
		maps.DeleteFunc(s.checks, func(id string, _ hostrecord.Check) bool {
			return strings.EqualFold(id, c.ID) && consulnode.StoredID(given.ServiceID, id) == stored
		})
		for id := range s.checks {
			if consulnode.StoredID(given.ServiceID, id) == stored {
				return badRequest("check ID %q is too similar to %q of the same service: choose another ID", c.ID, id)
			}
		}
		s.checks[c.ID] = c
		count = len(s.checks)
	}
	if count > maxExternalChecks {
		return badRequest("check %q: a node or a service may have at most %d checks: deregister some", c.ID, maxExternalChecks)
	}
	return nil
}

func (n *externalNode) removeCheck(id, ns string) {
	n.details.Checks = slices.DeleteFunc(n.details.Checks, func(c hostrecord.Check) bool { return c.ID == id })
	for _, s := range n.services {
		if s.instance.NS == ns {
			delete(s.checks, id)
		}
	}
}

// deregister removes a service with its checks, a check, or the whole node.
func (n *externalNode) deregister(q *consuljson.CatalogDeregistration, ns string) {
	switch ns = strings.ToLower(cmp.Or(q.Namespace, ns)); {
	case q.ServiceID != "":
		delete(n.services, tableKey(ns, q.ServiceID))
	case q.CheckID != "":
		n.removeCheck(q.CheckID, ns)
	default:
		n.addr = ""
		clear(n.services)
	}
}

// record returns the value of the node's address key, or nil if the node has none.
func (n *externalNode) record() []byte {
	if n.addr == "" {
		return nil
	}
	return hostrecord.Encode(hostrecord.Address{Addr: n.addr, Details: &n.details})
}

// records returns what to store for a service. The health is nil if no check applies. The argument
// now is the time in Unix milliseconds.
func (n *externalNode) records(s *externalService, now int64) (registry.Instance, *registry.Health) {
	in, given, serviceID := s.instance, s.given, consulview.ServiceID(&s.instance)
	in.Normalize() // also copies the endpoints
	in.Locality.Region, in.Locality.Zone = cmp.Or(given.Locality.Region, n.details.Locality.Region), cmp.Or(given.Locality.Zone, n.details.Locality.Zone)
	if given.NoAddress && n.addr != "" {
		for k := range in.Endpoints {
			in.Endpoints[k].Addr = n.addr
		}
		if in.Worker {
			in.Addr = n.addr
		}
	}
	h := &registry.Health{
		Status: registry.StatusPassing, Checks: map[string]registry.Status{},
		Reports: map[string]string{}, SinceUnixMS: now,
	}
	add := func(key string, c hostrecord.Check, reason string) {
		h.Checks[key] = consulnode.Status(c)
		if worst := registry.Worst(h.Status, h.Checks[key]); worst != h.Status {
			h.Status, h.Reason = worst, probe.Clip(reason, registry.MaxReason)
		}
	}
	given.Checks = map[string]consuldef.Check{}
	for _, id := range slices.Sorted(maps.Keys(s.checks)) {
		c, stored := s.checks[id], consulnode.StoredID(serviceID, id)
		given.Checks[stored] = consuldef.Check{
			ID: id, Name: c.Name, Notes: c.Notes, Type: c.Type, Definition: c.Definition,
		}
		if c.Output != "" {
			h.Reports[stored] = c.Output
		}
		add(stored, c, stored+": "+cmp.Or(strings.Join(strings.Fields(c.Output), " "), "the status was set through Consul's catalog API"))
	}
	for _, c := range n.details.Checks {
		add(hostrecord.NodeCheckPrefix+c.ID, c, hostrecord.NodeCheckReason(c.ID))
	}
	in.Consul = given.Encode()
	if len(h.Checks) == 0 {
		return in, nil
	}
	if old := s.health; old != nil && old.Status == h.Status {
		h.SinceUnixMS, h.Transitions = old.SinceUnixMS, old.Transitions
	} else if old != nil {
		h.Transitions = old.Transitions + 1
	}
	return in, h
}
