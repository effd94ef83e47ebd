package consul

import (
	"net/url"
	"testing"
)

func TestFiltersMeanWhatTheyMeanInConsul(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", `,"ID":"a","Tags":["/internal/admin"],"Meta":{"path":"/metrics"},"TaggedAddresses":{"wan":{"Address":"192.0.2.1","Port":443}}`)
		r.register("web", `,"ID":"b","Tags":["internal/admin"],"Meta":{"path":"metrics","v":"1"}`)
		r.do("PUT agent/check/warn/service:b").is(200)
		for expression, want := range map[string]string{
			`Service.Meta.path == "/metrics"`:                   "a",
			`"/internal/admin" not in Service.Tags`:             "b",
			`Service.Tags contains "/internal/admin"`:           "a",
			`Service.Meta.path matches "/met"`:                  "a",
			"Service.Meta.path != `== \"/x\"`":                  "ab",
			`Service.TaggedAddresses.wan.Port == 443`:           "a",
			`Service.TaggedAddresses.wan.Port != 443`:           "b",
			`Service.Meta.v matches "2"`:                        "a",
			`Service.Meta.v not matches "1"`:                    "a",
			`"1" in Service.Meta["v"]`:                          "b",
			`Checks.Status == warning`:                          "b",
			`Checks["Status"] != passing`:                       "b",
			`Checks.ServiceTags is empty`:                       "ab",
			`Service.Connect.Native == false`:                   "ab",
			`Service.Proxy.MeshGateway.Mode == ""`:              "ab",
			`Service.Proxy.Upstreams.LocalBindPort != 1`:        "",
			`all Service.Meta as k, v { k == path and v != x }`: "a",
			`"/Service/ID" == b or Service.Tags.1 == x`:         "b",
		} {
			parts := []string{`!"ID":"a"`, `!"ID":"b"`}
			for _, id := range want {
				parts[id-'a'] = parts[id-'a'][1:]
			}
			r.do("GET health/service/web?filter="+url.QueryEscape(expression)).is(200, parts...)
		}
		r.do("GET catalog/service/web?filter=ServiceConnect.Native==true").is(200, "=[]")
		for _, invalid := range []string{"Service.Nothing == 1", "Service.Port == x", "Service.Tags == x", "Service.Port matches 8", "Service.ID.x == 1", `Service.ID matches "("`} {
			r.do("GET health/service/none?filter="+url.QueryEscape(invalid)).is(400, "filter: ")
		}
	})
}
