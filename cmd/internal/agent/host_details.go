package agent

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar"
)

// addNodeMeta adds the pairs of --node-meta to the node's labels.
func addNodeMeta(l *registrar.LocalityConfig, pairs []string) error {
	for _, pair := range pairs {
		key, value, _ := strings.Cut(pair, ":")
		if key == "" {
			return fmt.Errorf("--node-meta %q has no key: use the form KEY:VALUE", pair)
		}
		if l.Labels == nil {
			l.Labels = map[string]string{}
		}
		l.Labels[key] = value
	}
	return nil
}

// nodeFacts holds the current inputs of a host's details.
type nodeFacts struct {
	name   string // empty if the stored name is the given one
	meta   map[string]string
	checks []registrar.NodeCheck
}

func (a *agent) nodeFacts() nodeFacts {
	node := a.registrar.Config().Node
	l := node.Locality
	f := nodeFacts{meta: consulnode.Meta(l.Region, l.Zone, l.Labels), checks: a.registrar.NodeChecks()}
	if a.cfg.givenNode != node.Name {
		f.name = a.cfg.givenNode
	}
	return f
}

// details returns the details to store in place of stored. Either may be nil.
func (f nodeFacts) details(stored *hostrecord.Details) *hostrecord.Details {
	d := &hostrecord.Details{Name: f.name, Meta: f.meta}
	for _, c := range f.checks {
		next := hostrecord.Check{
			ID: c.ID, Name: redact.Text(c.Name), Notes: redact.Text(c.Notes), Type: hostrecord.CheckType(c.Kind.String()),
			Status: strings.ToLower(c.State.Status.String()), Output: storedOutput(c),
		}
		if stored != nil {
			if k := slices.IndexFunc(stored.Checks, func(old hostrecord.Check) bool { return old.ID == c.ID }); k >= 0 {
				// New output alone causes no write. A probed check keeps its status across a restart
				// until it has enough results, so that the sessions that are bound to it go on.
				old, probing := stored.Checks[k], !c.State.Decided && c.Kind != registry.CheckTTL
				if probing || old.Status == next.Status && old.Output != "" {
					next.Status, next.Output = old.Status, old.Output
				}
			}
		}
		d.Checks = append(d.Checks, next)
	}
	// Readers ignore details that are too large, so give up the least important parts instead.
	if len(d.Encode()) > hostrecord.MaxDetails {
		for k := range d.Checks {
			d.Checks[k].Notes, d.Checks[k].Output = "", ""
		}
	}
	if len(d.Encode()) > hostrecord.MaxDetails {
		d.Meta = nil
	}
	if d.Encode() == nil {
		return nil
	}
	return d
}

// maxReport limits the stored text of a node's ttl check.
const maxReport = 512

// storedOutput returns the part of a check's output that every reader of the registry may see. As
// for services, the output of a probe is stored only while it explains a failure.
func storedOutput(c registrar.NodeCheck) string {
	if c.Kind == registry.CheckTTL {
		return probe.Clip(c.State.Output, maxReport)
	}
	if c.State.Last == registry.StatusPassing {
		return ""
	}
	line, _, _ := strings.Cut(c.State.Output, "\n")
	return probe.Clip(termescape.Strip(line), registry.MaxReason)
}
