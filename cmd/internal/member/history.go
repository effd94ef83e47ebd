package member

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// recordRegistry makes the history record drains, policies, deregistrations, the starts and stops
// of agents, the pauses of queues, and the rollouts of settings.
func recordRegistry(cfg *server.Config) {
	own := []string{keyspace.Overrides, keyspace.NodeOverrides, keyspace.Services, keyspace.Hosts}
	cfg.HistoryKeys, cfg.DescribeKey = slices.Concat(cfg.HistoryKeys, own), describeRegistryKey
	removals, pauses := new(removalRecorder), new(pauseRecorder)
	cfg.DescribeChanges = func(c machine.Encoded, changes []mvcc.Event, m *machine.Machine) []history.Event {
		return slices.Concat(removals.describe(c, changes, m), pauses.describe(c, changes), describeRollouts(changes))
	}
}

// describeRegistryKey leaves the event of an invalid record as that of a plain key.
func describeRegistryKey(e *history.Event, change mvcc.Event, m *machine.Machine) bool {
	if node, ok := strings.CutPrefix(string(e.Key), keyspace.Hosts); ok {
		e.Kind, e.Action, e.Detail, e.Hosts = history.Host, hostAction(change), node, []string{node}
		return e.Action != "" && enroll.IsNodeName(node)
	}

	kind, ref, err := registry.ParseKey(string(e.Key))
	service := hostrecord.ServiceName(ref.NS, ref.Svc)
	switch {
	case err != nil:
	case kind == registry.KindNodeOverride && isAgentDrain(change):
		return false // the host's record tells of it
	case kind == registry.KindNodeOverride:
		host, _ := hostrecord.Decode[hostrecord.Host](m.Value(hostrecord.HostKey(ref.ID))) // zero without an agent
		e.Hosts, e.Services = []string{ref.ID}, host.Services
		describeOverride(e, "node", ref.ID, change)
	case kind == registry.KindOverride:
		e.Services, e.Hosts = []string{service}, history.Union([]string{nodeOf(ref, m.Value(ref.InstanceKey()))})
		describeOverride(e, "service", service+"/"+ref.ID, change)
		// The readers of the instance know its host.
		e.Views = []history.View{{Keys: []string{string(e.Key), ref.InstanceKey()}, Detail: e.Detail, Hosts: e.Hosts}}
	case kind == registry.KindService:
		e.Services = []string{service}
		describePolicy(e, ref, change)
	}
	return true
}

// nodeOf returns the host of a stored instance, or "" if the value is missing or invalid.
func nodeOf(ref registry.Ref, value []byte) string {
	in, _ := registry.DecodeInstance(ref, value)
	return in.Node
}

func isAgentDrain(change mvcc.Event) bool {
	if change.Delete {
		return registry.IsAgentDrain(change.Prev.Value())
	}
	return registry.IsAgentDrain(change.KV.Value())
}

func hostAction(change mvcc.Event) string {
	if change.Delete {
		return "node forget"
	}
	old, _ := hostrecord.Decode[hostrecord.Host](change.Prev.Value()) // zero for a new host
	switch now, err := hostrecord.Decode[hostrecord.Host](change.KV.Value()); {
	case err != nil, now.Inferred:
	case !now.Started.Equal(old.Started):
		return "agent start"
	case now.Draining && !old.Draining:
		return "agent drain"
	case now.Left.After(old.Left):
		return "agent leave"
	case now.Stopped.After(old.Stopped):
		return "agent stop"
	}
	return ""
}

func describeOverride(e *history.Event, noun, subject string, change mvcc.Event) {
	if change.Delete {
		e.Action, e.Detail = noun+" resume", subject
		return
	}
	o, err := registry.DecodeOverride(registry.Ref{}, change.KV.Value())
	if err != nil {
		return
	}

	e.Action, e.Detail = noun+" weight", subject
	switch o.Admin {
	case registry.AdminDrain:
		e.Action = noun + " drain"
	case registry.AdminMaintenance:
		e.Action = noun + " maintenance"
	}
	if o.Weight != 0 {
		e.Detail += fmt.Sprint(" weight=", o.Weight)
	}
	if o.UntilUnix > 0 {
		e.Detail += " until " + time.Unix(o.UntilUnix, 0).UTC().Format(time.RFC3339)
	}
	e.Detail += quoteReason(o.Reason)
}

// describePolicy lists the fields that have changed. The values of the metadata may be private.
func describePolicy(e *history.Event, ref registry.Ref, change mvcc.Event) {
	if change.Delete {
		e.Action, e.Detail = "service unset", e.Services[0]
		return
	}
	now, err := registry.DecodeService(ref.NS, ref.Svc, change.KV.Value())
	if err != nil {
		return
	}
	old, _ := registry.DecodeService(ref.NS, ref.Svc, change.Prev.Value()) // zero for a new policy

	e.Action, e.Detail = "service set", e.Services[0]
	for field, value := range reflect.ValueOf(now).Fields() {
		switch {
		case !field.IsExported(), slices.Contains([]string{"NS", "Name", "By", "Reason", "AtUnixMS"}, field.Name):
		case reflect.DeepEqual(value.Interface(), reflect.ValueOf(old).FieldByIndex(field.Index).Interface()):
		case field.Name == "Meta":
			e.Detail += " Meta=…"
		default:
			e.Detail += fmt.Sprintf(" %s=%v", field.Name, value)
		}
	}
	e.Detail += quoteReason(now.Reason)
}

func quoteReason(reason string) string {
	if reason == "" {
		return ""
	}
	return fmt.Sprintf(" reason=%.300q", reason)
}
