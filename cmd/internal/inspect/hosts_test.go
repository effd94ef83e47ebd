package inspect

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func putHostOp(name string, h hostrecord.Host) clientv3.Op {
	return clientv3.OpPut(hostrecord.HostKey(name), string(hostrecord.Encode(h)))
}

func putInstanceOp(node, svc string, lease clientv3.LeaseID) clientv3.Op {
	in := registry.Instance{
		NS: "default", Svc: svc, ID: node, Node: node, Owner: node,
		Endpoints: []registry.Endpoint{{Addr: "10.9.9.9", Port: 80}},
	}
	return clientv3.OpPut(in.Ref().InstanceKey(), string(in.Encode()), clientv3.WithLease(lease))
}

func (m *member) commit(ops ...clientv3.Op) int64 {
	return must.Get(m.Txn(m.tb.Context()).Then(ops...).Commit()).Header.Revision
}

// awaitServing waits until the member's catalog has n serving instances on a host.
func (m *member) awaitServing(node string, n int) {
	m.tb.Helper()
	for deadline, poll := time.Now().Add(time.Minute), time.Tick(5*time.Millisecond); ; <-poll {
		list := get[hostList](m, "hosts?search="+node).Hosts
		if len(list) > 0 && list[0].Serving == n {
			return
		}
		if time.Now().After(deadline) {
			m.tb.Fatalf("got %+v, want %d serving instances", list, n)
		}
	}
}

// listHosts returns the names and states of the hosts on one page, and the next page's start.
func (m *member) listHosts(query string) string {
	list := get[hostList](m, "hosts?"+query)
	var words []string
	for _, h := range list.Hosts {
		words = append(words, h.Name+":"+string(h.State))
	}
	return strings.TrimSpace(fmt.Sprint(list.Count, words, " ", list.Next))
}

func TestHostsAreListedSearchedAndShown(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	lease, then := must.Get(m.Grant(t.Context(), 3600)).ID, time.Unix(1e9, 0).UTC()
	drain := registry.Override{Admin: registry.AdminDrain, Reason: "kernel"}
	m.commit(
		putHostOp("busy", hostrecord.Host{Lease: int64(lease), Addr: "10.0.0.1", Release: "v0.4.0"}), putInstanceOp("busy", "web", lease), putInstanceOp("busy", "db", lease),
		putHostOp("idle", hostrecord.Host{Lease: int64(lease), Addr: "10.0.0.2", Release: "v0.5.0-RC1"}),
		putHostOp("dead", hostrecord.Host{Lost: then, LastContact: then.Add(-time.Minute), Services: []string{"mail"}}),
		putHostOp("pod", hostrecord.Host{Left: then}),
		clientv3.OpPut(hostrecord.HostKey("junk"), "\x1b["),
		putInstanceOp("old", "web", lease), clientv3.OpPut(registry.NodeOverrideKey("old"), string(drain.Encode())),
	)
	m.awaitServing("busy", 2)
	expect(t, "6 [busy:up dead:lost idle:up junk:unknown old:up pod:left]", m.listHosts(""))
	expect(t, "3 [idle:up] old", m.listHosts("state=up&from=c&limit=1"))
	for search, want := range map[string]string{"DEA": "dead:lost", "mail": "dead:lost", "10.0.0.2": "idle:up", "rc1": "idle:up", "db": "busy:up", "10.9": "old:up"} {
		expect(t, "1 ["+want+"]", m.listHosts("search="+search))
	}
	expect(t, "map[left:1 lost:1 suspect:0 unknown:1 up:3]", get[hostList](m, "hosts?state=lost").Counts)
	expect(t, "refused.parameter", get[ErrorBody](m, "hosts?state=down").Kind)

	busy := get[hostDetails](m, "host?name=busy")
	expect(t, "[db web] 2 2 db PASSING", busy.Host.Services, busy.Host.Instances, busy.Host.Serving, busy.Instances[0].Service, busy.Instances[0].Status)
	if age := time.Since(busy.Host.LastContact); age < 0 || age > time.Minute {
		t.Errorf("the last contact was %v ago", age)
	}
	dead, old := get[hostDetails](m, "host?name=dead").Host, get[hostDetails](m, "host?name=old").Host
	expect(t, "true 1m0s", dead.Since.Equal(then), dead.Since.Sub(dead.LastContact))
	expect(t, "false 0 kernel", old.Recorded, old.Serving, old.Override.Reason)
	expect(t, "true", get[hostDetails](m, "host?name=junk").Host.Malformed != "")
	expect(t, "refused.no_host", get[ErrorBody](m, "host?name=none").Kind)

	_, ann := m.enableUsers(registry.Ref{NS: "default", Svc: "web"}.InstanceKey())
	expect(t, "2 [busy:up old:up]", ann.listHosts(""))
	expect(t, "2", len(get[hostList](ann, "hosts").Missing))
	for _, search := range []string{"db", "v0.4", "10.0.0.1"} {
		expect(t, "0 []", ann.listHosts("search="+search))
	}
	for _, route := range []string{"hosts", "host?name=busy", "host?name=old", "explain/node?name=busy", "explain/node?name=old"} {
		body := string(get[json.RawMessage](ann, route))
		if slices.ContainsFunc([]string{`"db`, "v0.4", "10.0.0.1", "kernel", "dead"}, func(secret string) bool { return strings.Contains(body, secret) }) {
			t.Errorf("%s shows what the user may not read: %s", route, body)
		}
	}
	for _, name := range []string{"dead", "none"} {
		expect(t, "refused.permission", get[ErrorBody](ann, "host?name="+name).Kind)
		expect(t, "node.not_visible", get[Explanation](ann, "explain/node?name="+name).Summary[0].Kind)
	}

	root := m.as("root")
	must.Get(root.Revoke(t.Context(), lease))
	expect(t, "3 [busy:lost dead:lost idle:lost]", root.listHosts("state=lost"))
}

func TestAnAgentsDrainIsNotExplainedAsAnOperators(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	m.commit(putInstanceOp("h1", "web", must.Get(m.Grant(t.Context(), 3600)).ID))
	m.awaitServing("h1", 1)
	drain := registry.Override{Admin: registry.AdminDrain, By: "muster agent drain"}
	m.put(registry.NodeOverrideKey("h1"), string(drain.Encode()))
	m.awaitServing("h1", 0)
	expect(t, "node.instances_only node.serving node.agent_draining(node.agent_drained) | node.agent_drained |",
		kinds(get[Explanation](m, "explain/node?name=h1")))
}

func TestHostTimeline(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	explain := func(query string) string { return kinds(get[Explanation](m, "explain/node?name=h1"+query)) }
	expect(t, "node.unknown | |", explain(""))

	lease := must.Get(m.Grant(t.Context(), 3600)).ID
	m.commit(putInstanceOp("h1", "web", lease))
	m.awaitServing("h1", 1)
	expect(t, "node.instances_only node.serving | |", explain(""))

	h := hostrecord.Host{Lease: int64(lease), Process: "a", Services: []string{"web"}}
	first := m.commit(putHostOp("h1", h))
	drain := registry.Override{Admin: registry.AdminDrain}
	m.put(registry.NodeOverrideKey("h1"), string(drain.Encode()))
	m.awaitServing("h1", 0)
	const start = "node.first_seen node.services_added node.drained"
	expect(t, "node.is_up node.serving node.out_of_traffic(node.drained) | "+start+" |", explain(""))
	expect(t, "node.past_recorded | node.first_seen node.services_added |", explain(fmt.Sprint("&rev=", first)))

	must.Get(m.Delete(t.Context(), registry.NodeOverrideKey("h1")))
	m.awaitServing("h1", 1)
	must.Get(m.Revoke(t.Context(), lease))
	m.awaitServing("h1", 0)
	expect(t, "node.lease_gone node.had_services | "+start+" node.resumed |", explain(""))
	h.Lost = time.Now()
	m.commit(putHostOp("h1", h))
	expect(t, "node.is_lost(node.lost) node.had_services | node.lost | bound.limit", explain("&limit=1"))

	must.Get(m.Compact(t.Context(), m.put("other", "")))
	expect(t, "node.is_lost(node.lost) node.had_services | node.recorded node.lost | bound.compacted", explain(""))
	m.put(hostrecord.HostKey("h1"), `{"v":2}`)
	expect(t, "node.malformed(node.malformed_written) | node.malformed_written | bound.compacted", explain("&limit=1"))
	must.Get(m.Delete(t.Context(), hostrecord.HostKey("h1")))
	expect(t, "node.absent(node.forgotten) | node.forgotten | bound.limit", explain("&limit=1"))
}

// BenchmarkHosts times the host routes with 10,000 hosts and 170,000 instances of 1,000 services.
// One record changes before each request, so that the index is never current.
func BenchmarkHosts(b *testing.B) {
	m := startMember(b)
	for i := range 10_000 {
		name, lease := fmt.Sprintf("host-%05d", i), must.Get(m.Grant(b.Context(), 3600)).ID
		h := hostrecord.Host{Lease: int64(lease), Addr: fmt.Sprintf("10.0.%d.%d", i/250, i%250), Release: "v0.4.0", Process: name, Started: time.Now()}
		var ops []clientv3.Op
		for j := range 17 {
			h.Services = append(h.Services, fmt.Sprint("service-", (i+59*j)%1000))
			ops = append(ops, putInstanceOp(name, h.Services[j], lease))
		}
		m.commit(append(ops, putHostOp(name, h))...)
	}
	m.awaitServing("host-09999", 17)
	root, ann := m.enableUsers(hosts.InstancePrefix + "default/service-1")
	for _, who := range []*member{root, ann} {
		for _, route := range []string{"hosts", "hosts?limit=1000", "hosts?state=lost", "hosts?search=none", "host?name=host-00001", "explain/node?name=host-00001"} {
			b.Run(who.user+"/"+route, func(b *testing.B) {
				for b.Loop() {
					root.commit(putHostOp("pod", hostrecord.Host{Left: time.Now()}))
					get[json.RawMessage](who, route)
				}
			})
		}
	}
}
