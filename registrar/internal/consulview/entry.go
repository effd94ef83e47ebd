package consulview

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar/internal/consuljson"
)

// The statuses of checks.
const (
	Passing  = "passing"
	Warning  = "warning"
	Critical = "critical"
)

// Entry is an instance in the JSON form of Consul's API, in which lists and maps are never null.
type Entry struct {
	Node    Node
	Service Service
	Checks  []Check

	unweighted bool // an external service that was given no weights
}

// Node is the host of an instance. If the host's own address is unknown, it is taken from the
// instance.
type Node struct {
	ID, Node, Address, Datacenter string
	TaggedAddresses, Meta         map[string]string
	Locality                      *consuldef.Locality `json:",omitempty"`
	CreateIndex, ModifyIndex      int64
}

// Service is an instance's registration.
type Service struct {
	Kind                     string `json:",omitempty"` // always empty, but filters may refer to it
	ID, Service              string
	Tags                     []string
	Address                  string
	SocketPath               string             `json:",omitempty"`
	TaggedAddresses          map[string]Address `json:",omitempty"`
	Meta                     map[string]string
	Port                     int
	Ports                    []Port `json:",omitempty"`
	Weights                  Weights
	EnableTagOverride        bool
	Proxy, Connect           struct{}
	Locality                 *consuldef.Locality `json:",omitempty"`
	Namespace                string              `json:",omitempty"`
	CreateIndex, ModifyIndex int64               `json:",omitempty"`
}

// Address is a tagged address.
type Address struct {
	Address string
	Port    int
}

// Port is a named endpoint.
type Port struct {
	Name    string
	Port    int
	Default bool
}

// Weights are an instance's weights by status.
type Weights struct{ Passing, Warning int }

// Check is the state of a check. A node check has no ServiceID.
type Check struct {
	Node, CheckID, Name, Status, Notes, Output string
	ServiceID, ServiceName                     string
	ServiceTags                                []string
	Type                                       string
	Definition                                 *consuldef.Definition // never nil; empty for an agent, as in Consul
	CreateIndex, ModifyIndex                   int64
}

// noDefinition is shared by the checks that have none.
var noDefinition = &consuldef.Definition{}

// Status returns the worst status of the checks.
func (e *Entry) Status() string {
	worst := Passing
	for _, c := range e.Checks {
		if c.Status == Critical || worst == Passing {
			worst = c.Status
		}
	}
	return worst
}

// ParseStatus reads a check's status.
func ParseStatus(s string) (registry.Status, bool) {
	status, ok := map[string]registry.Status{
		Passing: registry.StatusPassing, Warning: registry.StatusWarning, Critical: registry.StatusCritical,
	}[s]
	return status, ok
}

func statusName(s registry.Status) string {
	switch {
	case s == registry.StatusWarning:
		return Warning
	case s.Serving():
		return Passing
	}
	return Critical
}

// NodeID returns a UUID derived from a node's name.
func NodeID(name string) string {
	h := sha256.Sum256([]byte(name))
	return fmt.Sprintf("%x-%x-%x-%x-%x", h[:4], h[4:6], h[6:8], h[8:10], h[10:16])
}

// ServiceID returns the ID by which Consul clients identify an instance.
func ServiceID(in *registry.Instance) string { return cmp.Or(in.OriginalID, in.ID) }

// Entry translates an instance.
func (v View) Entry(i *catalog.InstanceView) Entry {
	i = SingleLine(i)
	in, service := &i.Instance, serviceOf(i)
	given, defined := consuldef.Decode(in.Consul)
	e := Entry{Service: service, Node: v.nodeOf(in, service.Address, given)}
	if defined {
		if v.remote && in.TaggedAddrs["wan"] != "" && !given.Unlisted {
			given.Address, given.Ports = "", nil // the replica has the address that works from here
		}
		e.restore(i, given)
		if e.unweighted && !v.hasDefaultWeights {
			e.Service.Weights = e.CatalogWeights()
		}
	}
	e.Checks = []Check{nodeCheck(e.Node.Node, false)}
	if !v.Redacted {
		e.addChecks(withoutNode(i), given)
	}
	// The Fabio load balancer skips an instance that has no service-level check.
	if len(e.Checks) == 1 && i.Serving && !consulnode.IsExternal(in) {
		e.Checks = append(e.Checks, e.Check(consuljson.DefaultCheck, registry.StatusPassing, ""))
	}
	v.addNodeChecks(&e, i)
	if !i.Serving && e.Status() != Critical {
		output := "the instance takes no traffic"
		switch {
		case v.Redacted || !i.Status.Serving():
		case i.Status != registry.StatusSuspect:
			output += ", because it is a standby"
		case i.Suspect:
			output += ", because its host has gone silent"
		default:
			output += ", because a check has timed out"
		}
		e.Checks = append(e.Checks, e.Check("_ready", registry.StatusCritical, output))
	}
	return e
}

func serviceOf(i *catalog.InstanceView) Service {
	in := &i.Instance
	s := Service{
		ID: ServiceID(in), Service: in.GivenName(), Tags: append([]string{}, in.Tags...), Meta: in.Meta, Address: in.Addr,
		CreateIndex: min(1, i.Rev), ModifyIndex: i.Rev,
	}
	if s.Meta == nil {
		s.Meta = map[string]string{}
	}
	if in.NS != registry.DefaultNamespace {
		s.Namespace = in.NS
	}
	chosen := in.DefaultEndpoint("")
	if chosen != nil {
		s.Address, s.Port, s.Ports = chosen.Addr, int(chosen.Port), portsOf(in, chosen)
	}
	s.Weights = Weights{
		int(in.WeightAt(chosen, registry.StatusPassing)), int(in.WeightAt(chosen, registry.StatusWarning)),
	}
	if i.Override != nil && i.Override.Weight != 0 {
		s.Weights = Weights{int(i.Override.Weight), int(i.Override.Weight)}
	}
	for name, address := range in.TaggedAddrs {
		if strings.HasSuffix(name, consuljson.PortSuffix) {
			continue
		}
		port, err := strconv.Atoi(in.TaggedAddrs[name+consuljson.PortSuffix])
		if err != nil {
			port = s.Port
		}
		if s.TaggedAddresses == nil {
			s.TaggedAddresses = map[string]Address{}
		}
		s.TaggedAddresses[name] = Address{address, port}
	}
	return s
}

// portsOf lists the named ports of an instance whose default endpoint is chosen. Consul allows each
// name only once.
func portsOf(in *registry.Instance, chosen *registry.Endpoint) (ports []Port) {
	for _, e := range in.Endpoints {
		if e.Name == chosen.Name {
			e = *chosen
		}
		if e.Name != "" && !slices.ContainsFunc(ports, func(p Port) bool { return p.Name == e.Name }) {
			ports = append(ports, Port{e.Name, int(e.Port), e.Name == chosen.Name})
		}
	}
	return ports
}

// Drained reports whether an instance was taken out of traffic on purpose.
func Drained(i *catalog.InstanceView) bool {
	return i.Status == registry.StatusDraining || i.Status == registry.StatusMaintenance
}

const keptInTraffic = "critical, but kept in traffic by the service's policy or an operator"

func (e *Entry) addChecks(i *catalog.InstanceView, given consuldef.Service) {
	first := len(e.Checks)
	if h := i.Health; h != nil {
		checks := h.Checks
		if len(checks) == 0 {
			checks = map[string]registry.Status{consuljson.DefaultCheck: h.Status}
		}
		for _, id := range slices.Sorted(maps.Keys(checks)) {
			c := e.Defined(given, id, checks[id], h.Reports[id])
			// The reason explains only the worst check, which it names if there are several.
			explains := given.Checks == nil || len(checks) == 1 || strings.HasPrefix(h.Reason, id+": ") || strings.Contains(h.Reason, ": "+id+": ")
			if consulnode.IsExternal(&i.Instance) { // a stored status has no defaults
				c.Name = oneLine(given.Checks[id].Name)
			} else if c.Status != Passing && c.Output == "" && c.Type != "ttl" && explains {
				c.Output = strings.TrimPrefix(h.Reason, id+": ")
			}
			// Report the check as passing, so that Consul clients select the same instances as DNS.
			if c.Status == Critical && i.Serving {
				c.Status, c.Notes = Passing, keptInTraffic
			}
			e.Checks = append(e.Checks, c)
		}
	}
	// An instance that has never passed stays in the starting state during maintenance.
	if Drained(i) || given.Maintenance != "" && !i.Serving {
		reason := given.Maintenance
		if i.Override != nil {
			reason = cmp.Or(i.Override.Reason, reason)
		}
		e.Checks = append(e.Checks, e.Maintenance(reason))
	}
	if given.Checks != nil { // Consul's order
		slices.SortStableFunc(e.Checks[first:], func(a, b Check) int {
			return strings.Compare(strings.ToLower(a.CheckID), strings.ToLower(b.CheckID))
		})
	}
}

// Check builds a Check for the entry's service. The argument id is the check's ID as it is stored
// in the registry.
func (e *Entry) Check(id string, status registry.Status, output string) Check {
	s := &e.Service
	return Check{
		Node: e.Node.Node, CheckID: consuljson.CheckID(s.ID, oneLine(id)), Name: "Service '" + s.Service + "' check", Status: statusName(status), Output: output,
		ServiceID: s.ID, ServiceName: s.Service, ServiceTags: s.Tags, CreateIndex: s.CreateIndex, ModifyIndex: s.ModifyIndex,
		Definition: noDefinition,
	}
}

// Maintenance returns the check by which clients recognise a drained instance.
func (e *Entry) Maintenance(reason string) Check {
	c := e.Check("", registry.StatusCritical, "")
	c.CheckID, c.Name, c.Type, c.Notes = "_service_maintenance:"+c.ServiceID, "Service Maintenance Mode", "maintenance", cmp.Or(reason, "drained")
	return c
}
