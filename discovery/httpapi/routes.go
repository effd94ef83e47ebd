package httpapi

import (
	"net/http"
	"strings"

	"github.com/musterhq/muster/internal/base/httpx"
)

// maxRegistration is the size limit of a registration in bytes.
const maxRegistration = 1 << 20

// A route describes one API operation. Both the handlers and the OpenAPI document are built from
// routes.
type route struct {
	method, path   string
	id, summary    string // id is the operation's name in generated clients
	query          []param
	body, response any  // zero values of the body types, or nil
	optionalBody   bool // the request body may be omitted
	streams        bool // the response may be an event stream
	held           bool // the response is an event stream without events
	serve          func(a *API, w http.ResponseWriter, q *http.Request) error
}

// declare wraps h in an httpx.Route that states the route's access rule and size limits. The router
// enforces them.
func (r *route) declare(h http.Handler) httpx.Route {
	d := httpx.Route{Handler: h, Access: httpx.Delegated}
	switch strings.Split(r.path, "/")[2] {
	case "services":
		d.Body, d.Writes = maxRegistration, true
	case "nodes":
		d.Body, d.Writes = httpx.SmallBody, true
	case "leases":
		// Leave d.Writes false, because renewals must work even while writes are rejected.
		d.Body = httpx.SmallBody
	case "datacenters":
		d.Large = true
	case "openapi.json":
		d.Access = httpx.Public
	}
	return d
}

// A param is a query parameter of a route. Unlisted parameters are rejected.
type param struct {
	name, doc string
	kind      paramKind
	many      bool // the parameter may be repeated
	required  bool
}

// paramKind is the type of a parameter's value.
type paramKind uint8

const (
	textParam paramKind = iota
	revisionParam
	durationParam // a duration, such as 30 or 30s
)

func routes() []route {
	const services, one = "/v1/services", "/v1/services/{service}/instances/{id}"
	minRev := param{name: "min_rev", doc: "The minimum revision of the response. To read your own write, pass the revision that the write returned.", kind: revisionParam}
	tag := param{name: "tag", doc: "Select only instances with this tag. If repeated, instances must have all of the tags.", many: true}
	workers := param{name: "workers", doc: "If true, include instances without endpoints."}
	spaces := param{name: "namespace", doc: "List only the services in this namespace. May be repeated.", many: true}
	tags := param{name: "tags", doc: "If true, include the tags of each service's instances and workers."}
	search := param{name: "search", doc: "List only the services that have this text in their name or original name, or in an instance's host, address or tags. Case is ignored."}
	dc := param{name: "dc", doc: "Read only from this data centre, which may be the local one or a linked one, without failover."}
	filters := []param{
		tag,
		{name: "zone", doc: "Select only instances in this zone. If repeated, instances may be in any of the zones.", many: true},
		{name: "status", doc: "Select only instances with this status. May be repeated. The value 'any' selects all instances. By default, only instances that get traffic are selected.", many: true},
		{name: "port", doc: "Select only instances that have a port with this name."},
	}
	resumed := param{name: "rev", doc: "For a stream: the ID of the last event received, for clients that cannot set the Last-Event-ID header.", kind: revisionParam}
	historyIDs := param{
		name: "history_ids",
		doc: "If false, event IDs omit the hash of the cluster's history ID, " +
			"and a resumed stream may miss that the cluster was replaced. The default is true.",
	}
	serviceList := param{name: "service", doc: "A service name. May be repeated.", many: true, required: true}
	audit := []param{{name: "by", doc: "The author of the change. The default is the client's address."}, {name: "reason", doc: "The reason for the change."}}
	return []route{
		{
			method: http.MethodGet, path: services, id: "listServices", summary: "List all services",
			query: []param{spaces, search, workers, tags, minRev, dc}, response: Services{}, serve: (*API).listServices,
		},
		{
			method: http.MethodGet, path: services + "/{service}", id: "findService", summary: "Look up a service, or watch it with Accept: text/event-stream",
			query: append(filters[:len(filters):len(filters)], minRev, resumed, workers, dc, historyIDs), response: Service{}, streams: true, serve: (*API).lookup,
		},
		{
			method: http.MethodGet, path: "/v1/watch", id: "followServices", summary: "Watch several services on one stream",
			query: append([]param{serviceList, minRev, resumed, workers, dc, historyIDs}, filters...), streams: true, serve: (*API).watch,
		},
		{method: http.MethodGet, path: one, id: "findInstance", summary: "Look up an instance", query: []param{minRev, dc}, response: Instance{}, serve: (*API).getInstance},
		{method: http.MethodPut, path: one, id: "register", summary: "Register an instance, or replace it", body: Registration{}, response: Grant{}, serve: (*API).register},
		{
			method: http.MethodDelete, path: one, id: "deregister", summary: "Deregister an instance",
			query: []param{{name: "lease", doc: "Remove the instance only if it is attached to this lease. If omitted, the instance is removed regardless of its lease, and a running program may register it again."}}, serve: (*API).deregister,
		},
		{method: http.MethodPut, path: one + "/health", id: "reportHealth", summary: "Report an instance's health as passing, warning or critical", body: Report{}, serve: (*API).setHealth},
		{method: http.MethodPut, path: one + "/drain", id: "drain", summary: "Take an instance out of traffic; the body is optional", body: Decision{}, optionalBody: true, response: Override{}, serve: (*API).drain},
		{method: http.MethodPut, path: one + "/override", id: "override", summary: "Override an instance's state (drain or maintenance) or weight", body: Override{}, response: Override{}, serve: (*API).override},
		{method: http.MethodDelete, path: one + "/override", id: "endOverride", summary: "Remove an instance's override", query: audit, serve: (*API).resume},
		{method: http.MethodDelete, path: services + "/{service}/vanished", id: "forgetService", summary: "Forget that a service has vanished", serve: (*API).forgetVanished},
		{method: http.MethodGet, path: "/v1/nodes", id: "listNodes", summary: "List the hosts that have instances or a recorded address", query: []param{minRev, dc}, response: Nodes{}, serve: (*API).listNodes},
		{method: http.MethodDelete, path: "/v1/nodes/{node}", id: "forgetNode", summary: "Forget a host that is lost or has left, and the services that vanished with it", serve: (*API).forgetNode},
		{method: http.MethodPut, path: "/v1/nodes/{node}/override", id: "overrideNode", summary: "Take all instances on a host out of traffic: drain or maintenance", body: Override{}, response: Override{}, serve: (*API).overrideNode},
		{method: http.MethodDelete, path: "/v1/nodes/{node}/override", id: "endNodeOverride", summary: "Remove a host's override", query: audit, serve: (*API).resumeNode},
		{
			method: http.MethodGet, path: "/v1/heard", id: "awaitHeard", summary: "Wait until this member has sent a change to all watchers of the services, and list the watchers that have not been sent it",
			query: []param{
				serviceList,
				{name: "rev", doc: "The revision of the change.", kind: revisionParam, required: true},
				{name: "wait", doc: "The maximum time to wait, in the form 30 or 30s. The default is 10 s.", kind: durationParam},
			},
			response: Heard{}, serve: (*API).awaitDelivery,
		},
		{method: http.MethodPost, path: "/v1/leases/{lease}/renew", id: "renewLease", summary: "Renew a lease and all of its registrations", response: Grant{}, serve: (*API).renew},
		{
			method: http.MethodGet, path: "/v1/leases/{lease}/presence", id: "holdPresence",
			summary: "Stay connected while the program runs, so that its death makes its instances suspect at once",
			query: []param{{
				name: "port",
				doc:  "The connection's local TCP port. If it differs, the close may be a proxy's, and proves nothing.",
			}},
			held: true, serve: (*API).holdPresence,
		},
		{method: http.MethodDelete, path: "/v1/leases/{lease}", id: "endLease", summary: "Revoke a lease and deregister all of its instances", serve: (*API).revoke},
		{
			method: http.MethodGet, path: "/v1/sd/prometheus", id: "prometheusTargets", summary: "List targets for Prometheus http_sd",
			query: []param{
				{name: "service", doc: "List only the targets of this service. May be repeated.", many: true},
				tag,
				{name: "port", doc: "The name of the endpoint to scrape. May be repeated. The default is the endpoint named 'metrics' if there is one, and otherwise the first endpoint.", many: true},
				dc,
			},
			response: []TargetGroup{}, serve: (*API).targets,
		},
		{method: http.MethodGet, path: "/v1/datacenters", id: "listDatacenters", summary: "List the linked data centres and the age of their replicas", response: Datacenters{}, serve: (*API).listDatacenters},
		{method: http.MethodGet, path: "/v1/openapi.json", id: "describe", summary: "Get this OpenAPI document", response: map[string]any{}, serve: (*API).serveOpenAPI},
	}
}

func (a *API) serveOpenAPI(w http.ResponseWriter, _ *http.Request) error {
	w.Header().Set("Content-Type", "application/json")
	_, err := w.Write(a.openapi)
	return err
}
