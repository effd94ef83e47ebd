// Package consulnode reads a registry's nodes and their checks by the names that Consul's clients
// use for them.
//
// Its functions take a node's name either as it was given or as it is stored. A partial snapshot
// must know the topic of the node.
package consulnode

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// The IDs of the checks that a node has without registering them.
const (
	Serf        = "serfHealth"
	Maintenance = "_node_maintenance"
)

// DefaultCheck is the stored ID of the check that Consul calls service:ID.
const DefaultCheck = "service"

// Label returns the name under which a node is stored.
func Label(name string) string { return registry.Label(name) }

var hostLikeName = lazyregexp.New(`^[A-Za-z0-9]([\w.-]{0,251}[A-Za-z0-9])?$`)

// StoredName is like Label for a name such as web1.example.com or web_1. It returns any other name
// unchanged, so that a mistake in a flag or an argument is still reported.
func StoredName(name string) string {
	if strings.ContainsAny(name, "._") && hostLikeName.MatchString(name) {
		return Label(name)
	}
	return name
}

var noDetails hostrecord.Details

// Details returns the details of a host. The result is never nil, and must not be modified.
func Details(h catalog.Host) *hostrecord.Details {
	if d := h.Details(); d != nil {
		return d
	}
	return &noDetails
}

// Name returns a node's name as it was given.
func Name(s *catalog.Snapshot, node string) string {
	node = Label(node)
	if h, _ := s.Host(node); Details(h).Name != "" {
		return Details(h).Name
	}
	return node
}

// Meta returns the metadata of a node with the given locality. The result is never nil.
func Meta(region, zone string, labels map[string]string) map[string]string {
	meta := map[string]string{"region": region, "zone": zone}
	maps.DeleteFunc(meta, func(_, value string) bool { return value == "" })
	maps.Copy(meta, labels)
	return meta
}

// Instances returns a node's instances, with or without ports.
func Instances(s *catalog.Snapshot, node string) []*catalog.InstanceView {
	node = Label(node)
	return slices.Concat(s.Node(node), s.NodeWorkers(node))
}

// Exists reports whether a node has an address or instances.
func Exists(s *catalog.Snapshot, node string) bool {
	_, known := s.Host(Label(node))
	return known || len(Instances(s, node)) > 0
}

// IsExternal reports whether an instance was registered through Consul's catalog API.
func IsExternal(in *registry.Instance) bool { return in.Owner == hostrecord.ExternalOwner }

// StoredID converts Consul's ID of a service's check to the ID that Muster stores.
func StoredID(serviceID, checkID string) string {
	if checkID == "service:"+serviceID {
		return DefaultCheck
	}
	id := strings.TrimPrefix(checkID, "service:"+serviceID+":")
	if shown := redact.Text(id); shown != id { // true if the ID is a URL that contains credentials
		sum := sha256.Sum256([]byte(id))
		id = fmt.Sprintf("%s %x", shown, sum[:4])
	}
	return registry.Label(id)
}

// Status returns the status of a node's check. An unknown status counts as critical.
func Status(c hostrecord.Check) registry.Status {
	switch c.Status {
	case "passing":
		return registry.StatusPassing
	case "warning":
		return registry.StatusWarning
	}
	return registry.StatusCritical
}

// CheckStatus returns the status of a check of a node or of one of its services, and reports
// whether the check exists. The status is passing, warning or critical. If several services have
// a check with this ID, it is the worst of them.
//
// Maintenance changes no status. The check Serf turns critical only once the leader has marked the
// host as lost. External nodes do not have it.
func CheckStatus(s *catalog.Snapshot, node, id string) (status registry.Status, exists bool) {
	return checkStatus(s, node, id, registry.StatusCritical)
}

// ConfirmedStatus is like CheckStatus, but counts a provisional failure as a warning, because it
// must not end sessions.
func ConfirmedStatus(s *catalog.Snapshot, node, id string) (status registry.Status, exists bool) {
	return checkStatus(s, node, id, registry.StatusWarning)
}

func checkStatus(
	s *catalog.Snapshot, node, id string, provisional registry.Status,
) (status registry.Status, exists bool) {
	host, known := s.Host(Label(node))
	details, instances := Details(host), Instances(s, node)
	if id == Serf {
		if host.Lost {
			return registry.StatusCritical, true
		}
		hasAgent := func(i *catalog.InstanceView) bool { return !IsExternal(&i.Instance) }
		if !details.External && (known || slices.ContainsFunc(instances, hasAgent)) {
			return registry.StatusPassing, true
		}
	}
	for _, c := range details.Checks {
		if c.ID == id {
			return Status(c), true
		}
	}
	var found []registry.Status
	for _, i := range instances {
		if i.Health == nil {
			continue
		}
		serviceID := i.Instance.OriginalID
		serviceID = cmp.Or(serviceID, i.Instance.ID)
		for _, stored := range []string{hostrecord.NodeCheckPrefix + id, StoredID(serviceID, id)} {
			// The ID "service" is not that of a service's default check.
			if st, ok := i.Health.Checks[stored]; ok && (stored != DefaultCheck || strings.HasPrefix(id, "service:")) {
				if st == registry.StatusCritical && slices.Contains(i.Health.Provisional, stored) {
					st = provisional
				}
				found = append(found, st)
			}
		}
	}
	if len(found) == 0 {
		return registry.StatusCritical, false
	}
	return registry.Worst(found...), true
}
