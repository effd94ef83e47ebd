package consul

import (
	"testing"
	"time"
)

func TestAliasLeavesTrafficWhenAnUnreportedTargetEntersMaintenance(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"Name":"db","Check":{"TTL":"1h","Status":"passing"}}`).is(200)
		r.do(`PUT agent/service/register {"Name":"proxy","Check":{"AliasService":"db"}}`).is(200)
		for _, step := range []struct {
			enable string
			code   int
		}{{"false", 200}, {"true", 503}, {"false", 200}} {
			r.do("PUT agent/service/maintenance/db?enable=" + step.enable).is(200)
			r.pass(3 * time.Second)
			r.do("GET agent/health/service/id/proxy").is(step.code)
		}
	})
}

func TestAliasServiceIsAnIDBeforeItIsAName(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"Name":"db","Check":{"TTL":"1h"}}`).is(200)
		r.do(`PUT agent/service/register {"Name":"db","ID":"replica"}`).is(200)
		r.do(`PUT agent/service/register {"Name":"proxy","Check":{"AliasService":"db"}}`).is(200)
		for _, step := range []struct {
			path string
			code int
		}{{"check/pass/service:db", 200}, {"check/fail/service:db", 503}, {"service/deregister/db", 200}} {
			r.do("PUT agent/" + step.path).is(200)
			r.pass(3 * time.Second)
			r.do("GET agent/health/service/id/proxy").is(step.code)
		}
	})
}
