package inspect

import (
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestKeyTimelineSaysWhatChanged(t *testing.T) {
	slot.Parallel(t)
	m, same := startMember(t), strings.Repeat("option: on\n", 20)
	m.put("k", same+"mode: careful\n")
	m.put("k", same+"mode: reckless\n")
	m.put("k", same+"mode: reckless\r\n")
	m.put("k", same+"mode:  reckless\r\n")
	m.put("k", same+"mode:  reckless\r\n", clientv3.WithLease(must.Get(m.Grant(t.Context(), 600)).ID))
	m.put("k", same+"mode:  reckless\r\n")
	e := get[Explanation](m, "explain/key?name=k")
	expect(t, "key.exists(key.rewritten) | key.created key.overwritten key.overwritten+line_endings key.overwritten+white_space "+
		"key.rewritten+leased key.rewritten+unleased |", kinds(e))
	expect(t, "[{@ -19,3 +19,3} {  option: on} {  option: on} {- mode: careful} {+ mode: reckless}]", e.Events[1].Diff)
	expect(t, "true true", strings.Contains(e.Events[1].Args["old"], "careful"), strings.Contains(e.Events[1].Args["value"], "reckless"))
}

func TestDiffsOfOneTimelineAreBounded(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	for i := range 12 {
		m.put("k", strings.Repeat("x", 1<<20)+fmt.Sprint(i))
	}
	e := get[Explanation](m, "explain/key?name=k")
	oldest, newest := e.Events[1], e.Events[11]
	expect(t, "0 true 3 false 3", len(oldest.Diff), oldest.DiffTruncated, len(newest.Diff), newest.DiffTruncated, len(e.Summary[0].Cause.Diff))
}

func TestRefreshedOutputIsNoNewFailure(t *testing.T) {
	slot.Parallel(t)
	m, a := startMember(t), registry.Ref{NS: "default", Svc: "web", ID: "a"}
	fail := func(output string) int64 {
		return m.put(a.HealthKey(), `{"status":"CRITICAL","since_unix_ms":1000,"checks":{"db":"CRITICAL"},"reason":"`+output+`"}`)
	}
	m.put(a.InstanceKey(), record)
	fail("waiting: no result yet")
	first, last := fail("first"), int64(0)
	for i := range 30 {
		last = fail(fmt.Sprint("refresh ", i))
	}
	e := get[Explanation](m, "explain/service?name=web&limit=3")
	expect(t, "service.serving instance.out(instance.check_failed) | instance.registered+dns_in instance.unchecked+dns_out instance.check_failed |", kinds(e))
	cause := e.Summary[1].Cause
	expect(t, "first refresh 29 true true", e.Events[2].Args["output"], cause.Args["output"], cause.Rev == first, cause.Time.Equal(e.Events[2].Time))

	must.Get(m.Compact(t.Context(), last))
	cause = get[Explanation](m, "explain/service?name=web").Summary[1].Cause
	expect(t, "refresh 29 0 1000", cause.Args["output"], cause.Rev, cause.Time.UnixMilli())
}

func TestServiceTimelineShowsChangesOfRecords(t *testing.T) {
	slot.Parallel(t)
	m, a := startMember(t), registry.Ref{NS: "default", Svc: "web", ID: "a"}
	m.put(a.InstanceKey(), record)
	m.put(a.InstanceKey(), strings.Replace(record, "h1", "h2", 1))
	m.put(registry.ServiceKey(a.NS, a.Svc), `{"dns_ttl":5,"by":"ann"}`)
	m.put(registry.ServiceKey(a.NS, a.Svc), `{"dns_ttl":9,"by":"bob"}`)
	var changed []string
	for _, e := range get[Explanation](m, "explain/service?name=web").Events {
		for _, l := range e.Diff {
			if l.Op == "-" || l.Op == "+" {
				changed = append(changed, l.Op+strings.TrimSpace(l.Text))
			}
		}
	}
	expect(t, `[-"node": "h1", +"node": "h2", -"dns_ttl": 5, +"dns_ttl": 9,]`, changed)
}

func TestServiceExplanationClaimsNoMoreThanItKnows(t *testing.T) {
	slot.Parallel(t)
	m, a := startMember(t), registry.Ref{NS: "default", Svc: "web", ID: "a"}
	explain := func(who *member, q string) string { return kinds(get[Explanation](who, "explain/service?name="+q)) }
	m.put(a.InstanceKey(), record)
	must.Get(m.Delete(t.Context(), a.InstanceKey()))
	m.put(registry.ServiceKey(a.NS, a.Svc), `{"dns_ttl":5}`)
	expect(t, "service.serving instance.absent | service.policy | bound.limit", explain(m, "web/a&limit=1"))

	m.put(registry.Ref{NS: "default", Svc: "bad", ID: "a"}.InstanceKey(), "not JSON")
	m.put(registry.Ref{NS: "default", Svc: "job", ID: "a"}.InstanceKey(), `{"endpoints":"none"}`)
	m.put(a.InstanceKey(), record)
	must.Get(m.Compact(t.Context(), m.put(a.HealthKey(), `{"status":"WARNING"}`)))
	expect(t, "service.serving instance.invalid(service.unreadable) | | bound.compacted", explain(m, "bad"))
	expect(t, "service.serving service.workers | | bound.compacted", explain(m, "job"))
	m.put(registry.Ref{NS: "default", Svc: "odd", ID: "a"}.InstanceKey(),
		`{"endpoints":"none","consul":{"v":1,"unlisted":true,"addr":"a b"}}`)
	expect(t, "service.serving instance.unlisted | instance.registered_bare | bound.compacted", explain(m, "odd"))

	all := registry.Ref{NS: a.NS, Svc: a.Svc}
	root, ann := m.enableUsers(all.InstanceKey(), all.HealthKey())
	root.put(a.OverrideKey(), `{"admin":"drain","by":"eve"}`)
	summary, _, _ := strings.Cut(explain(ann, "web"), " |")
	expect(t, "service.serving_here instance.concealed", summary)
	expect(t, "service.serving instance.out(instance.drained) | instance.drained+unverified+dns_out | bound.compacted", explain(root, "web"))
	expect(t, "false", strings.Contains(string(get[json.RawMessage](root, "explain/service?name=web")), "1970"))
}

func TestExplanationsAndProblemsAgreeForAUserWhoMayNotReadHealth(t *testing.T) {
	slot.Parallel(t)
	m, a := startMember(t), registry.Ref{NS: "default", Svc: "web", ID: "h1"}
	m.commit(putInstanceOp("h1", "web", 0))
	m.awaitServing("h1", 1)
	failed := m.put(a.HealthKey(), `{"status":"CRITICAL","reason":"secret"}`)
	m.awaitServing("h1", 0)
	root, ann := m.enableUsers(hosts.InstancePrefix)

	service, node := get[Explanation](ann, "explain/service?name=web").Summary, get[Explanation](ann, "explain/node?name=h1").Summary
	expect(t, "0 1 0 1", service[0].Args["serving"], service[0].Args["instances"], node[1].Args["serving"], node[1].Args["instances"])
	expect(t, "instance.concealed cause.instance_concealed", service[len(service)-1].Kind, get[Problems](ann, "problems").Problems[0].Cause.Kind)
	for _, route := range []string{"explain/service?name=web", "explain/node?name=h1", "problems"} {
		if body := string(get[json.RawMessage](ann, route)); strings.Contains(body, "secret") || strings.Contains(body, "CRITICAL") {
			t.Errorf("%s shows the instance's health: %s", route, body)
		}
	}
	// DNS shows who gets traffic now, but not who did earlier.
	root.put("later", "")
	expect(t, "service.registered", get[Explanation](ann, fmt.Sprint("explain/service?name=web&rev=", failed)).Summary[0].Kind)
}

func TestVanishedServiceIsExplainedByItsOriginalName(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	m.put(hostrecord.VanishedKey("default", registry.Label("库存")), string(hostrecord.Encode(hostrecord.Vanished{})))
	expect(t, "service.known_as", get[Explanation](m, "explain/service?name="+url.QueryEscape("库存")).Summary[0].Kind)
}

func TestInstanceTimelineShowsTheEffectsOfOtherInstances(t *testing.T) {
	slot.Parallel(t)
	const failing = `{"status":"CRITICAL"}`
	m := startMember(t)
	start := func(svc, policy string) (a, b registry.Ref) {
		a, b = registry.Ref{NS: "default", Svc: svc, ID: "a"}, registry.Ref{NS: "default", Svc: svc, ID: "b"}
		m.put(registry.ServiceKey(a.NS, svc), policy)
		m.put(b.InstanceKey(), record)
		m.put(a.InstanceKey(), record)
		return a, b
	}
	events := func(svc string) string {
		return strings.TrimSpace(strings.Split(kinds(get[Explanation](m, "explain/service?name="+svc+"/a")), "|")[1])
	}
	const begin = "service.policy+failover instance.registered+dns_in"
	a, b := start("web", `{"failover_dcs":["eu"],"failover_below":0.9}`)
	expect(t, begin, events("web"))
	m.put(b.HealthKey(), failing)
	expect(t, begin+" instance.affected+failover", events("web"))
	m.put(a.InstanceKey(), record)
	expect(t, begin+" instance.affected+failover instance.updated", events("web"))

	a, b = start("api", `{"protect_threshold":0.4}`)
	m.put(b.HealthKey(), failing)
	m.put(a.HealthKey(), failing)
	m.put(b.HealthKey(), `{"status":"PASSING"}`)
	expect(t, "service.policy instance.registered+dns_in instance.reported+protected instance.affected+dns_out", events("api"))
}
