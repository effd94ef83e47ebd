package consulview

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
)

// NodeCheck translates the check of a node.
func NodeCheck(node string, c hostrecord.Check) Check {
	return Check{
		Node: node, CheckID: oneLine(c.ID), Name: oneLine(c.Name), Status: statusName(consulnode.Status(c)), Notes: c.Notes, Output: c.Output,
		Type: oneLine(c.Type), ServiceTags: []string{}, CreateIndex: 1, ModifyIndex: 1,
		Definition: cmp.Or(c.Definition, noDefinition),
	}
}

// NodeMaintenance returns the check by which clients recognise a node in maintenance.
func NodeMaintenance(node, reason string) Check {
	const none = "Maintenance mode is enabled for this node, but no reason was provided. This is a default message."
	return NodeCheck(node, hostrecord.Check{ID: consulnode.Maintenance, Name: "Node Maintenance Mode", Type: "maintenance", Notes: cmp.Or(reason, none)})
}

// MaintenanceOf returns the reason for the maintenance of an instance's node, and reports whether
// the node is in maintenance. It reverses registry.Override.OnNode.
func MaintenanceOf(i *catalog.InstanceView) (reason string, ok bool) {
	if i.Override == nil || i.Override.Admin != registry.AdminMaintenance {
		return "", false
	}
	reason, ok = strings.CutPrefix(i.Override.Reason+": ", "node "+i.Instance.Node+": ")
	return strings.TrimSuffix(reason, ": "), ok
}

// OwnChecks returns the statuses in h, which may be nil, without those of node checks.
func OwnChecks(h *registry.Health) map[string]registry.Status {
	if h == nil {
		return nil
	}
	for key := range h.Checks {
		if isNodeCheck(key, 0) {
			own := maps.Clone(h.Checks)
			maps.DeleteFunc(own, isNodeCheck)
			return own
		}
	}
	return h.Checks
}

func isNodeCheck(key string, _ registry.Status) bool {
	return strings.HasPrefix(key, hostrecord.NodeCheckPrefix)
}

// withoutNode returns i without the checks and the maintenance of its node. Serving is unchanged.
func withoutNode(i *catalog.InstanceView) *catalog.InstanceView {
	_, inMaintenance := MaintenanceOf(i)
	checks := OwnChecks(i.Health)
	hasNodeChecks := i.Health != nil && len(checks) != len(i.Health.Checks)
	if !inMaintenance && !hasNodeChecks {
		return i
	}
	own := *i
	if inMaintenance {
		own.Override = nil
	}
	if hasNodeChecks {
		own.Health = new(*i.Health)
		own.Health.Checks = checks
		if len(checks) == 0 {
			own.Health = nil
		} else if isNodeCheck(i.Health.Reason, 0) {
			own.Health.Reason = ""
		}
	}
	own.Status = registry.Effective(&own.Instance, own.Health, own.Override, own.Suspect)
	return &own
}

// addNodeChecks adds the checks of the node that count for the instance i. The statuses come from
// the instance's health, which DNS uses too, and the texts come from the host.
func (v View) addNodeChecks(e *Entry, i *catalog.InstanceView) {
	h, _ := v.host(i.Instance.Node)
	details := consulnode.Details(h)
	if details.External || consulnode.IsExternal(&i.Instance) && h.Addr == "" {
		e.Checks = slices.DeleteFunc(e.Checks, func(c Check) bool { return c.ServiceID == "" })
	}
	if v.Redacted {
		return
	}
	n := len(e.Checks)
	if reason, ok := MaintenanceOf(i); ok {
		e.Checks = append(e.Checks, NodeMaintenance(e.Node.Node, reason))
	}
	if i.Health != nil {
		for key, status := range i.Health.Checks {
			id, ok := strings.CutPrefix(key, hostrecord.NodeCheckPrefix)
			if !ok {
				continue
			}
			given := hostrecord.Check{ID: id, Name: id}
			if k := slices.IndexFunc(details.Checks, func(c hostrecord.Check) bool { return c.ID == id }); k >= 0 {
				given = details.Checks[k]
			}
			given.Status = statusName(status)
			if given.Status == Critical && i.Serving {
				given.Status, given.Notes = Passing, keptInTraffic
			}
			e.Checks = append(e.Checks, NodeCheck(e.Node.Node, given))
		}
	}
	if len(e.Checks) > n {
		e.sortNodeChecks()
	}
}

// sortNodeChecks moves the node's checks to the front, sorted by ID.
func (e *Entry) sortNodeChecks() {
	slices.SortStableFunc(e.Checks, func(a, b Check) int {
		if a.ServiceID+b.ServiceID == "" {
			return strings.Compare(strings.ToLower(a.CheckID), strings.ToLower(b.CheckID))
		}
		return cmp.Compare(min(len(a.ServiceID), 1), min(len(b.ServiceID), 1))
	})
}

// addMissingNodeChecks adds the checks in d that the entry lacks.
func (e *Entry) addMissingNodeChecks(d *hostrecord.Details) {
	add := func(c Check) {
		if !slices.ContainsFunc(e.Checks, func(o Check) bool { return o.ServiceID == "" && o.CheckID == c.CheckID }) {
			e.Checks = append(e.Checks, c)
			e.sortNodeChecks()
		}
	}
	for _, c := range d.Checks[:min(len(d.Checks), hostrecord.MaxChecks)] {
		add(NodeCheck(e.Node.Node, c))
	}
	if d.Maintenance != nil {
		add(NodeMaintenance(e.Node.Node, *d.Maintenance))
	}
}

// WithAllNodeChecks completes the node checks in the first entry of each node. An entry otherwise
// has only those that count for its instance, and none counts for an instance that a program other
// than the node's agent has registered.
func (v View) WithAllNodeChecks(entries []Entry) []Entry {
	seen := map[string]bool{}
	for k := range entries {
		if e := &entries[k]; !seen[e.Node.Node] {
			seen[e.Node.Node] = true
			h, _ := v.host(consulnode.Label(e.Node.Node))
			e.addMissingNodeChecks(consulnode.Details(h))
		}
	}
	return entries
}
