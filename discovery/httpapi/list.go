package httpapi

import (
	"net/http"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/verdict"
)

// maxListedTags limits the tags of one service in the list, because each instance may have its own.
const maxListedTags = 20

func (a *API) listServices(w http.ResponseWriter, q *http.Request) error {
	s, _, err := a.readService(q, catalog.ServiceName{})
	if err != nil {
		return err
	}
	out := Services{Rev: s.Rev(), Services: []Summary{}}
	workers, err := boolParam(q, "workers")
	if err != nil {
		return err
	}
	withTags, err := boolParam(q, "tags")
	if err != nil {
		return err
	}
	wanted, err := newSearch(s, q.URL.Query().Get("search"), workers)
	if err != nil {
		return err
	}
	spaces := lowerNonEmpty(q.URL.Query()["namespace"])
	ctx := q.Context()
	var link catalog.Link
	if dc := dcOf(q); dc != "" {
		link, _ = a.cfg.Source.Snapshot().Link(dc)
	}
	all := slices.Collect(s.Services(""))
	for _, v := range all {
		if len(spaces) > 0 && !slices.Contains(spaces, v.NS) || !workers && !v.HasPolicy && len(v.Instances) == 0 || !wanted.matches(v) {
			continue
		}
		if len(out.Services) == manyServices {
			if err := awaitBudget(ctx); err != nil {
				return err
			}
		}
		out.Services = append(out.Services, summarize(verdict.Through(link, v)))
		if withTags {
			out.addTags(v)
		}
	}
	if err := a.setAge(w, dcOf(q), retained(all...)); err != nil {
		return err
	}
	httpx.WriteJSON(w, http.StatusOK, out)
	return nil
}

func (s *Services) addTags(v *catalog.ServiceView) {
	tags := v.Summary().Tags
	if len(tags) == 0 {
		return
	}
	if s.Tags == nil {
		s.Tags = map[string][]string{}
	}
	s.Tags[v.Name+"."+v.NS] = tags[:min(len(tags), maxListedTags)]
}

func summarize(v *catalog.ServiceView) Summary {
	out := Summary{
		Service: v.Name, Namespace: v.NS, Instances: len(v.Instances), Serving: v.Serving, Workers: len(v.Workers),
		Verdict: string(verdict.Of(v)), Protected: v.Protected, OriginalName: originalName(v),
	}
	for _, i := range v.Instances {
		switch i.Status {
		case registry.StatusPassing:
			out.Passing++
		case registry.StatusWarning:
			out.Warning++
		case registry.StatusCritical:
			out.Critical++
		}
	}
	return out
}

// originalName returns the free-text name under which a service was registered, or "" if there is
// none.
func originalName(v *catalog.ServiceView) string {
	checked := ""
	for _, instances := range [][]*catalog.InstanceView{v.Instances, v.Workers} {
		for _, i := range instances {
			// GivenName computes a hash, so do not check the same name for every instance.
			if in := &i.Instance; in.OriginalName != "" && in.OriginalName != checked {
				checked = in.OriginalName
				if in.GivenName() != v.Name {
					return checked
				}
			}
		}
	}
	return ""
}

func (a *API) listNodes(w http.ResponseWriter, q *http.Request) error {
	s, _, err := a.readService(q, catalog.ServiceName{})
	if err != nil {
		return err
	}
	if err := awaitBudget(q.Context()); err != nil {
		return err
	}
	out := Nodes{Rev: s.Rev(), Nodes: []Node{}}
	names, fresh := s.Nodes(), allRetained(s)
	for name, h := range s.Hosts() {
		names, fresh.age = append(names, name), max(fresh.age, since(h.RetainedSince))
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		host, _ := s.Host(name)
		n := Node{Node: name, Address: host.Addr}
		for _, i := range s.Node(name) {
			n.Instances++
			if i.Serving {
				n.Serving++
			}
		}
		out.Nodes = append(out.Nodes, n)
	}
	if err := a.setAge(w, dcOf(q), fresh); err != nil {
		return err
	}
	httpx.WriteJSON(w, http.StatusOK, out)
	return nil
}
