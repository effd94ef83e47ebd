package httpapi

import (
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/registry"
)

// A TargetGroup is one entry of a Prometheus http_sd response.
type TargetGroup struct {
	Targets []string          `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

// targets serves Prometheus's HTTP service discovery (http_sd). It returns one group for each
// endpoint to scrape, in a stable order. Unhealthy instances are included so that Prometheus can
// observe them. A failed read must produce an error response, because Prometheus keeps its targets
// on an error but drops them on an empty list.
func (a *API) targets(w http.ResponseWriter, q *http.Request) error {
	v := q.URL.Query()
	var names []catalog.ServiceName
	if services := nonEmpty(v["service"]); len(services) > 0 {
		var err error
		if names, err = parseServices(services); err != nil {
			return err
		}
	}
	snap, sees, err := a.readServices(q, names)
	if err != nil {
		return err
	}
	if err := awaitBudget(q.Context()); err != nil {
		return err
	}
	if names == nil {
		for s := range snap.Services("") {
			names = append(names, catalog.ServiceName{NS: s.NS, Name: s.Name})
		}
	}
	f := filter{statuses: []string{"ANY"}, tags: nonEmpty(v["tag"])}
	out := []TargetGroup{}
	var fresh freshness
	for k, n := range names {
		fresh = fresh.with(retained(snap.Service(n.NS, n.Name)))
		seen := fullVisibility
		if len(sees) > 0 {
			seen = sees[k]
		}
		for _, i := range f.choose(snap.Service(n.NS, n.Name), seen) {
			for _, e := range scrapeEndpoints(&i.Instance, lowerNonEmpty(v["port"])) {
				out = append(out, TargetGroup{Targets: []string{net.JoinHostPort(e.Addr, strconv.FormatUint(uint64(e.Port), 10))}, Labels: seen.labels(i, e, snap.DC())})
			}
		}
	}
	if err := a.setAge(w, dcOf(q), fresh); err != nil {
		return err
	}
	httpx.WriteJSON(w, http.StatusOK, out)
	return nil
}

// scrapeEndpoints returns the endpoints with the given names. If names is empty, it returns the
// endpoint named "metrics" if there is one, and otherwise the first endpoint.
func scrapeEndpoints(in *registry.Instance, names []string) []*registry.Endpoint {
	var out []*registry.Endpoint
	for k := range in.Endpoints {
		if e := &in.Endpoints[k]; len(names) == 0 && e.Name == "metrics" {
			return []*registry.Endpoint{e}
		} else if slices.Contains(names, e.Name) {
			out = append(out, e)
		}
	}
	if len(names) == 0 && len(in.Endpoints) > 0 {
		return []*registry.Endpoint{&in.Endpoints[0]}
	}
	return out
}

func (s visibility) labels(v *catalog.InstanceView, e *registry.Endpoint, dc string) map[string]string {
	const meta = "__meta_muster_"
	in := &v.Instance
	l := map[string]string{
		meta + "service": in.Svc, meta + "namespace": in.NS, meta + "instance": in.ID, meta + "node": in.Node,
		meta + "zone": in.Locality.Zone, meta + "port_name": e.Name, meta + "health": s.status(v).String(), meta + "version": in.Version,
	}
	if dc != "" {
		l[meta+"dc"] = dc
	}
	if len(in.Tags) > 0 {
		// Start and end the list with a comma, so that a regular expression can match whole tags.
		l[meta+"tags"] = "," + strings.Join(in.Tags, ",") + ","
	}
	// Several metadata keys may map to one label. In that case use the key that equals the label's
	// name, or else the first key in sorted order. The choice must be stable, because Prometheus
	// identifies targets by their labels.
	for _, k := range slices.Sorted(maps.Keys(in.Meta)) {
		label := labelName(k)
		if _, taken := l[meta+"meta_"+label]; !taken || k == label {
			l[meta+"meta_"+label] = in.Meta[k]
		}
	}
	return l
}

// labelName replaces characters that are invalid in label names with underscores, as Prometheus
// does for other sources.
func labelName(s string) string {
	return strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '_' {
			return r
		}
		return '_'
	}, s)
}
