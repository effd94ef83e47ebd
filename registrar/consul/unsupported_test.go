package consul

import "testing"

func TestUnsupportedRoutesAreNotEmptyResults(t *testing.T) {
	inBubble(t, func(r *rig) {
		for line, reason := range map[string]string{
			"GET acl/token/self": "ACL", "POST acl/login": "ACL", "PUT agent/token/default": "ACL",
			"GET agent/connect/ca/roots": "mesh", "GET health/connect/web": "mesh", "GET catalog/connect/web": "mesh", "PUT config": "mesh",
			"GET connect/intentions": "mesh", "GET discovery-chain/web": "mesh", "GET health/ingress/web": "gateways",
			"PUT event/fire/deploy": "events", "GET event/list?index=1": "events", "GET coordinate/nodes?filter=x": "coordinates",
			"POST query": "prepared", "GET query/a/execute": "prepared", "GET snapshot": "snapshot", "GET operator/raft/configuration": "operator",
			"GET peerings": "peering", "GET namespaces": "namespace", "PUT agent/join/a": "gossip", "PUT agent/leave": "gossip",
			"PUT agent/force-leave/a": "forget", "GET agent/metrics": "metrics", "GET agent/monitor": "log", "GET internal/ui/nodes": "console",
			"PUT agent/reload": "no configuration",
		} {
			r.do(line).is(501, reason)
		}
		r.do("GET aclx").is(404)
		r.do("GET kv/acl/a").is(404, "=")
	})
}
