package fromconsul

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/consulnode"
)

const notListed = "Consul has saved %s %q but does not list it: check that CONSUL_HTTP_TOKEN may read it"

// originals returns all that the host has. An original is complete only if it is both listed and saved,
// so one from Consul's configuration never is. Muster's agent reads those itself.
func (h host) originals() (all []consuldef.Original, problems []string) {
	services := map[string]*consuldef.Original{}
	for _, id := range keysOf(h.services, h.savedServices) {
		listed, isListed := h.services[id]
		saved, isSaved := h.savedServices[id]
		if !isListed {
			problems = append(problems, fmt.Sprintf(notListed, "service", id))
		}
		listed.dropDefaultWeights()
		services[id] = &consuldef.Original{
			Kind: consuldef.KindService, Service: id,
			Incomplete: !isListed || !isSaved, Written: saved.written, Definition: encode(listed),
		}
	}

	for _, id := range keysOf(h.checks, h.savedChecks) {
		listed, isListed := h.checks[id]
		saved, isSaved := h.savedChecks[id]
		c := cmp.Or(listed, saved.Check)
		if !isListed {
			problems = append(problems, fmt.Sprintf(notListed, "check", id))
		}
		if _, reported := h.savedReports[id]; reported || c.Type == "ttl" {
			all = append(all, h.reportOf(c, isListed))
		}

		o := consuldef.Original{Incomplete: !isListed || !isSaved, Written: saved.written}
		_, isRegistered := h.savedServices[c.ServiceID]
		switch {
		case id == consulnode.Maintenance || strings.HasPrefix(id, "_service_maintenance:"):
			o.Kind, o.Service, o.Text = consuldef.KindMaintenance, c.ServiceID, c.Notes
			all = append(all, o)
		case c.ServiceID == "":
			o.Kind, o.Check = consuldef.KindNodeCheck, id
			addCheck(&o, saved, o.Incomplete)
			all = append(all, o)
		case isRegistered:
			addCheck(services[c.ServiceID], saved, o.Incomplete)
		case !o.Incomplete:
			problems = append(problems, fmt.Sprintf("cannot copy check %q, because a file defines its service %q: "+
				"move the check to that file", id, c.ServiceID))
		}
	}

	for _, id := range slices.Sorted(maps.Keys(services)) {
		all = append(all, *services[id])
	}
	return all, problems
}

func (h host) reportOf(c check, isListed bool) consuldef.Original {
	o := consuldef.Original{
		Kind: consuldef.KindReport, Service: c.ServiceID, Check: c.CheckID,
		Incomplete: !isListed, Written: h.savedReports[c.CheckID].written, Status: c.Status, Text: c.Output,
	}
	if c.ServiceID != "" {
		o.Check = consulnode.StoredID(c.ServiceID, c.CheckID)
	}
	return o
}

// addCheck adds a check's definition to its service or node check.
func addCheck(o *consuldef.Original, saved savedFile, incomplete bool) {
	d := saved.ChkType
	if incomplete || d == nil {
		o.Incomplete = true
		return
	}

	d["CheckID"], d["Name"] = encode(saved.Check.CheckID), encode(saved.Check.Name)
	d["Notes"] = encode(saved.Check.Notes)
	delete(d, "ProxyHTTP")
	delete(d, "ProxyGRPC")
	o.Checks = append(o.Checks, encode(d))
	if saved.written.After(o.Written) {
		o.Written = saved.written
	}
}

// keysOf returns the keys of both maps, in order.
func keysOf[A, B any](a map[string]A, b map[string]B) []string {
	return distinct(slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b)))
}

func distinct(list []string) []string {
	slices.Sort(list)
	return slices.Compact(list)
}
