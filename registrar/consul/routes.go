package consul

import (
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/registry"
)

type handler func(*API, *request) error

// route is a method and a path below /v1/. A path that ends in a slash is followed by a name.
type route struct {
	method, path string
	serve        handler
	filters      bool // the route accepts ?filter
	// alsoGET is set if this write route also accepts GET. Clients written for Consul before 1.0,
	// such as python-consul, send these writes as GET.
	alsoGET bool
}

func routes() []route {
	const get, put = http.MethodGet, http.MethodPut
	return []route{
		{method: get, path: "health/service/", serve: (*API).healthOfService, filters: true},
		{method: get, path: "health/checks/", serve: (*API).checksOfService, filters: true},
		{method: get, path: "health/node/", serve: (*API).checksOfNode, filters: true},
		{method: get, path: "health/state/", serve: (*API).checksInState, filters: true},
		{method: get, path: "catalog/services", serve: (*API).services, filters: true},
		{method: get, path: "catalog/service/", serve: (*API).service, filters: true},
		{method: get, path: "catalog/nodes", serve: (*API).nodes, filters: true},
		{method: get, path: "catalog/node/", serve: (*API).node, filters: true},
		{method: get, path: "catalog/node-services/", serve: (*API).servicesOfNode, filters: true},
		{method: get, path: "catalog/datacenters", serve: (*API).datacenters},
		{method: put, path: "catalog/register", serve: (*API).registerExternal},
		{method: put, path: "catalog/deregister", serve: (*API).deregisterExternal},
		{method: get, path: "status/leader", serve: (*API).leader},
		{method: get, path: "status/peers", serve: (*API).peers},
		{method: get, path: "kv/", serve: (*API).getKeys},
		{method: put, path: "kv/", serve: (*API).putKey},
		{method: http.MethodDelete, path: "kv/", serve: (*API).deleteKeys},
		{method: put, path: "txn", serve: (*API).transaction},
		{method: put, path: "session/create", serve: (*API).createSession},
		{method: put, path: "session/destroy/", serve: (*API).destroySession},
		{method: put, path: "session/renew/", serve: (*API).renewSession},
		{method: get, path: "session/info/", serve: (*API).sessionInfo},
		{method: get, path: "session/list", serve: (*API).listSessions},
		{method: get, path: "session/node/", serve: (*API).listSessions},
		{method: get, path: "agent/self", serve: (*API).self},
		{method: put, path: "agent/reload", serve: (*API).reload},
		{method: get, path: "agent/members", serve: (*API).members, filters: true},
		{method: put, path: "agent/maintenance", serve: (*API).nodeMaintenance},
		{method: get, path: "agent/services", serve: withBudget((*API).localServices), filters: true},
		{method: get, path: "agent/checks", serve: withBudget((*API).localChecks), filters: true},
		{method: put, path: "agent/service/register", serve: (*API).register},
		{method: put, path: "agent/service/deregister/", serve: (*API).deregister, alsoGET: true},
		{method: put, path: "agent/service/maintenance/", serve: (*API).maintenance},
		{method: get, path: "agent/service/", serve: (*API).localService},
		{method: get, path: "agent/health/service/id/", serve: (*API).localHealthByID},
		{method: get, path: "agent/health/service/name/", serve: withBudget((*API).localHealthByName)},
		{method: put, path: "agent/check/register", serve: (*API).registerCheck},
		{method: put, path: "agent/check/deregister/", serve: (*API).deregisterCheck, alsoGET: true},
		{method: put, path: "agent/check/update/", serve: (*API).updateCheck},
		{method: put, path: "agent/check/pass/", serve: reporter(registry.StatusPassing), alsoGET: true},
		{method: put, path: "agent/check/warn/", serve: reporter(registry.StatusWarning), alsoGET: true},
		{method: put, path: "agent/check/fail/", serve: reporter(registry.StatusCritical), alsoGET: true},
	}
}

// patterns lists routes as the patterns of an http.ServeMux, separated by commas.
func patterns(routes []route) string {
	var all []string
	for _, r := range routes {
		if strings.HasSuffix(r.path, "/") {
			r.path += "{name}"
		}
		all = append(all, r.method+" /v1/"+r.path)
	}
	return strings.Join(all, ",")
}

// withBudget wraps a handler whose response may be large. The wrapper first waits in budget.Build
// until the memory budget allows the response.
func withBudget(serve handler) handler {
	return func(a *API, r *request) error {
		if err := budget.Build(r.Context()); err != nil {
			return err
		}
		return serve(a, r)
	}
}

// intendedPath removes repeated slashes and dot segments from a path, such as those of a base URL
// that ends in a slash. Consul redirects instead, which loses writes. Keys and the IDs of the
// agent's services and checks are free text, and stay as they are.
func (a *API) intendedPath(given string) string {
	clean := cleanPath(given)
	if clean == given {
		return given
	}
	for i := range min(len(given), maxRoute) {
		if given[i] != '/' || strings.HasSuffix(given[:i], "/") {
			continue
		}
		head := strings.TrimPrefix(cleanPath(given[:i+1]), "/v1/")
		freeText := head == "kv/" || strings.HasPrefix(head, "agent/") && !strings.HasSuffix(head, "/name/")
		if !freeText || !slices.ContainsFunc(a.routes, func(r route) bool { return r.path == head }) {
			continue
		}
		clean = "/v1/" + head + given[i+1:]
		if head != "agent/service/" { // which begins longer routes
			break
		}
	}
	return clean
}

// maxRoute is how far into a path intendedPath looks for the end of a route.
const maxRoute = 256

// cleanPath is like path.Clean, but keeps a final slash.
func cleanPath(p string) string {
	clean := path.Clean(p)
	if strings.HasSuffix(p, "/") && clean != "/" {
		return clean + "/"
	}
	return clean
}

// route finds the handler for a request. It also sets r.name to the part of the path that follows
// the route.
func (a *API) route(r *request) (handler, error) {
	path := strings.TrimPrefix(a.intendedPath(r.URL.Path), "/v1/")
	if path == "kv" {
		path = "kv/"
	}
	var allowed []string
	for _, route := range a.routes {
		name, ok := strings.CutPrefix(path, route.path)
		named := strings.HasSuffix(route.path, "/")
		asGET := route.alsoGET && r.Method == http.MethodGet
		switch {
		case !ok || !named && name != "":
		case r.Method != route.method && !asGET:
			allowed = append(allowed, route.method)
		case asGET && strings.HasPrefix(r.UserAgent(), "Mozilla/"):
			// A web page can send a GET by loading an image or following a link. The User-Agent
			// header may then be the only sign that the request came from a browser.
			return nil, errWebPage
		case named && name == "" && route.path != "kv/":
			return nil, badRequest("a name is missing after %s", r.URL.Path)
		case !route.filters && r.query.Get("filter") != "":
			return nil, badRequest("/v1/%s does not support the filter parameter", route.path)
		case r.query.Get("peer")+r.query.Get("sameness-group") != "" || r.query.Get("partition") != "" && r.query.Get("partition") != "default":
			return nil, badRequest("peers, partitions and sameness groups are not supported: use dc and ns")
		case r.namespace() == "*":
			return nil, badRequest("the wildcard namespace is not supported: name one namespace")
		default:
			r.name = name
			return route.serve, nil
		}
	}
	if len(allowed) > 0 {
		r.w.Header().Set("Allow", strings.Join(allowed, ", "))
		return nil, statusError(http.StatusMethodNotAllowed, "method %s not allowed: use %s", r.Method, strings.Join(allowed, " or "))
	}
	if reason := whyUnsupported(path); reason != "" {
		return nil, statusError(http.StatusNotImplemented, "Muster does not support %.200q: %s", r.URL.Path, reason)
	}
	return nil, statusError(http.StatusNotFound, "Muster does not serve %q: docs/reference/consul.md lists the supported part of Consul's API", r.URL.Path)
}
