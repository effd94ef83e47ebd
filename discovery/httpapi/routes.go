package httpapi

import (
	"net/http"
	"strings"

	"github.com/musterhq/muster/internal/httpx"
)

// maxRegistration is the size limit of a registration in bytes.
const maxRegistration = 1 << 20

// route is one line of the API. The server and the OpenAPI document are both made of these.
type route struct {
	method, path string
	id, summary  string // the id names the call in generated clients
	query        []param
	body, answer any  // values of the types, nil for none
	bodyless     bool // the body may be left out
	streams      bool // it can answer with a stream of events
	serve        func(a *API, w http.ResponseWriter, q *http.Request) error
}

// declare returns h with the rules that a router applies to the route.
func (r *route) declare(h http.Handler) httpx.Route {
	d := httpx.Route{Handler: h, Access: httpx.Delegated}
	switch strings.Split(r.path, "/")[2] {
	case "services":
		d.Body, d.Writes = maxRegistration, true
	case "nodes":
		d.Body, d.Writes = httpx.SmallBody, true
	case "leases":
		d.Body = httpx.SmallBody // renewals must continue while writes are rejected
	case "datacenters":
		d.Large = true
	case "openapi.json":
		d.Access = httpx.Public
	}
	return d
}

// param is a parameter in a route's query. What isn't listed is refused.
type param struct {
	name, doc string
	kind      kind
	many      bool // it may be repeated, and each counts
	required  bool
}

// kind is what a parameter's value looks like.
type kind uint8

const (
	text kind = iota
	revision
	duration // 30 or 30s
)

func routes() []route {
	const services, one = "/v1/services", "/v1/services/{service}/instances/{id}"
	minRev := param{name: "min_rev", doc: "The answer shows this revision or a later one: after a write, its rev.", kind: revision}
	tag := param{name: "tag", doc: "Only instances with this tag; if repeated, with all of them.", many: true}
	workers := param{name: "workers", doc: "true: include instances without endpoints."}
	dc := param{name: "dc", doc: "Only this data centre, the own or a linked one, without failover."}
	chosen := []param{
		tag,
		{name: "zone", doc: "Only instances in this zone; if repeated, in one of them.", many: true},
		{name: "status", doc: "Left out: those that get traffic. any: all. Or one of the statuses; if repeated, any of them.", many: true},
	}
	resumed := param{name: "rev", doc: "For a stream: the id of the last event seen, where the header Last-Event-ID can't be set.", kind: revision}
	historyIDs := param{name: "history_ids", doc: "For a stream, true: event ids also name the cluster's history, so that a resumed stream notices a new bootstrap."}
	several := param{name: "service", doc: "A service's name; repeated for several.", many: true, required: true}
	whoAndWhy := []param{{name: "by", doc: "Who decides; the address that asks if left out."}, {name: "reason", doc: "Why."}}
	return []route{
		{
			method: http.MethodGet, path: services, id: "listServices", summary: "List all services",
			query: []param{{name: "namespace", doc: "Only this namespace; if repeated, one of them.", many: true}, workers, minRev, dc}, answer: Services{}, serve: (*API).list,
		},
		{
			method: http.MethodGet, path: services + "/{service}", id: "findService", summary: "Look a service up, or follow it with Accept: text/event-stream",
			query: append(chosen[:len(chosen):len(chosen)], minRev, resumed, workers, dc, historyIDs), answer: Service{}, streams: true, serve: (*API).lookup,
		},
		{
			method: http.MethodGet, path: "/v1/watch", id: "followServices", summary: "Follow several services on one stream",
			query: append([]param{several, minRev, resumed, workers, dc, historyIDs}, chosen...), streams: true, serve: (*API).watch,
		},
		{method: http.MethodGet, path: one, id: "findInstance", summary: "Look an instance up", query: []param{minRev, dc}, answer: Instance{}, serve: (*API).get},
		{method: http.MethodPut, path: one, id: "register", summary: "Register an instance, or replace it", body: Registration{}, answer: Grant{}, serve: (*API).register},
		{
			method: http.MethodDelete, path: one, id: "deregister", summary: "Deregister an instance",
			query: []param{{name: "lease", doc: "The lease it was registered with: it is left alone if another holds it. Without one, whoever lives registers it again."}}, serve: (*API).deregister,
		},
		{method: http.MethodPut, path: one + "/health", id: "reportHealth", summary: "Say how an instance is: pass, warn or fail it", body: Report{}, serve: (*API).setHealth},
		{method: http.MethodPut, path: one + "/drain", id: "drain", summary: "Take an instance out of traffic; the body may be left out", body: Decision{}, bodyless: true, answer: Override{}, serve: (*API).drain},
		{method: http.MethodPut, path: one + "/override", id: "override", summary: "Decide about an instance: drain, maintenance, weight", body: Override{}, answer: Override{}, serve: (*API).override},
		{method: http.MethodDelete, path: one + "/override", id: "endOverride", summary: "End what was decided: the instance is as it says itself", query: whoAndWhy, serve: (*API).resume},
		{method: http.MethodGet, path: "/v1/nodes", id: "listNodes", summary: "List the hosts that have instances", query: []param{minRev, dc}, answer: Nodes{}, serve: (*API).nodes},
		{method: http.MethodPut, path: "/v1/nodes/{node}/override", id: "overrideNode", summary: "Take all that runs on a host out of traffic: drain or maintenance", body: Override{}, answer: Override{}, serve: (*API).overrideNode},
		{method: http.MethodDelete, path: "/v1/nodes/{node}/override", id: "endNodeOverride", summary: "End what was decided about a host", query: whoAndWhy, serve: (*API).resumeNode},
		{
			method: http.MethodGet, path: "/v1/heard", id: "awaitHeard", summary: "Wait until who follows services at this member has been sent a change, and say who hasn't",
			query: []param{
				several,
				{name: "rev", doc: "The revision of the change.", kind: revision, required: true},
				{name: "wait", doc: "How long to wait at most, as 30 or 30s; 10 s if left out.", kind: duration},
			},
			answer: Heard{}, serve: (*API).heard,
		},
		{method: http.MethodPost, path: "/v1/leases/{lease}/renew", id: "renewLease", summary: "Renew a lease and with it all that was registered with it", answer: Grant{}, serve: (*API).renew},
		{method: http.MethodDelete, path: "/v1/leases/{lease}", id: "endLease", summary: "End a lease: deregister all that was registered with it", serve: (*API).revoke},
		{
			method: http.MethodGet, path: "/v1/sd/prometheus", id: "prometheusTargets", summary: "Targets for Prometheus's http_sd",
			query: []param{
				{name: "service", doc: "Only this service; if repeated, each of them.", many: true},
				tag,
				{name: "port", doc: "The name of the endpoint to scrape; if repeated, of each. Left out: the one named metrics, else the first.", many: true},
				dc,
			},
			answer: []TargetGroup{}, serve: (*API).targets,
		},
		{method: http.MethodGet, path: "/v1/datacenters", id: "listDatacenters", summary: "List the linked data centres and the age of their copies", answer: Datacenters{}, serve: (*API).datacenters},
		{method: http.MethodGet, path: "/v1/openapi.json", id: "describe", summary: "This description", answer: map[string]any{}, serve: (*API).describe},
	}
}

func (a *API) describe(w http.ResponseWriter, _ *http.Request) error {
	w.Header().Set("Content-Type", "application/json")
	_, err := w.Write(a.openapi)
	return err
}
