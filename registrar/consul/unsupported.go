package consul

import (
	"net/http"
	"strings"
)

// unsupported lists the routes of Consul that the API does not serve. They get status 501, because
// clients take 404 to mean that there is no result. Each path also covers the paths below it.
var unsupported = []struct{ paths, reason string }{
	{
		"connect agent/connect catalog/connect catalog/gateway-services health/connect health/ingress config discovery-chain",
		"there is no service mesh, and there are no gateways or configuration entries: connect to the addresses that health/service returns",
	},
	{"acl agent/token", "Consul's ACL API is left out: manage access with 'muster ctl user' and 'muster ctl role', and send NAME:PASSWORD as the token"},
	{"event", "events are left out: write a key instead, and watch it with a blocking query"},
	{"coordinate", "network coordinates are left out: the parameter near sorts by availability zone"},
	{"query", "prepared queries are left out: use health/service, whose parameter failover applies the service's failover policy"},
	{"snapshot", "Consul's snapshots are left out: use 'muster ctl snapshot save' or 'muster backup'"},
	{"operator", "Consul's operator API is left out: use 'muster ctl member' and 'muster ctl doctor'"},
	{"peering peerings exported-services imported-services", "cluster peering is left out: link data centres with 'muster link', and use the parameter dc"},
	{"namespace namespaces", "namespaces need no management: a namespace exists as soon as a request names it in the parameter ns"},
	{"partition partitions", "there are no admin partitions: use namespaces"},
	{"agent/join agent/leave", "agents form no gossip pool: an agent joins the cluster when it starts, and leaves when it stops"},
	{"agent/force-leave", "agents form no gossip pool: remove a lost host with 'muster ctl node forget'"},
	{"agent/metrics", "Consul's metrics are left out: read the agent's own metrics at /metrics on --metrics-listen"},
	{"agent/monitor", "the log is not served over HTTP: read the agent's standard error or its journal"},
	{"agent/host agent/version", "Consul's diagnostic routes are left out: use agent/self or 'muster agent status'"},
	{"internal", "the routes of Consul's web UI are left out: use Muster's console"},
}

// whyUnsupported returns the reason for which a path below /v1/ is not served, or "" if Consul has
// no such route either.
func whyUnsupported(path string) string {
	for _, group := range unsupported {
		for prefix := range strings.FieldsSeq(group.paths) {
			if strings.HasPrefix(path+"/", prefix+"/") {
				return group.reason
			}
		}
	}
	return ""
}

func (a *API) reload(r *request) error {
	if a.cfg.Reload == nil {
		return statusError(http.StatusNotImplemented, "this agent has no configuration to reload")
	}
	return a.cfg.Reload(r.Context())
}
