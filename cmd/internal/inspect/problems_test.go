package inspect

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// awaitProblems waits until the list has exactly the given IDs. It ignores the cluster's own
// problems, because a busy machine may have a slow or full disk.
func (m *member) awaitProblems(want ...string) []problem.Problem {
	m.tb.Helper()
	for deadline, poll := time.Now().Add(10*time.Second), time.Tick(5*time.Millisecond); ; <-poll {
		found := slices.DeleteFunc(get[Problems](m, "problems").Problems, func(p problem.Problem) bool { return p.Kind == problem.Cluster })
		if slices.EqualFunc(found, want, func(p problem.Problem, id string) bool { return p.ID == id }) {
			return found
		}
		if time.Now().After(deadline) {
			m.tb.Fatalf("got %+v, want %q", found, want)
		}
	}
}

// instanceWithStatus returns the operations that register an instance on a host.
func instanceWithStatus(svc, id, node string, status registry.Status) []clientv3.Op {
	in := registry.Instance{
		NS: "default", Svc: svc, ID: id, Node: node, Endpoints: []registry.Endpoint{{Addr: "127.0.0.1", Port: 80}},
	}
	health := registry.Health{Status: status, Reason: "no database", SinceUnixMS: time.Now().UnixMilli()}
	return []clientv3.Op{clientv3.OpPut(in.Ref().InstanceKey(), string(in.Encode())), clientv3.OpPut(in.Ref().HealthKey(), string(health.Encode()))}
}

func TestProblemsAppearInRoutesAndMetricsAndClear(t *testing.T) {
	slot.Parallel(t)
	metrics := prometheus.NewRegistry()
	m := startMember(t, func(cfg *server.Config) {
		cfg.Background[len(cfg.Background)-1] = func(ctx context.Context, local server.InProcess) error {
			return serveWithCatalog(ctx, local, Config{Metrics: metrics})
		}
	})
	start, lease := time.Now().Add(-time.Second), must.Get(m.Grant(t.Context(), 600)).ID
	m.put(hostrecord.HostKey("h7"), string(hostrecord.Encode(hostrecord.Host{Lease: int64(lease), Services: []string{"mail"}})))
	m.put(hostrecord.HostKey("junk"), "{")
	m.awaitProblems()

	must.Get(m.Revoke(t.Context(), lease))
	m.commit(instanceWithStatus("web", "a", "h1", registry.StatusCritical)...)
	const item = "7f-0000000000002-000000000000"
	m.commit(clientv3.OpPut("jobs/items/"+item, "x"), clientv3.OpPut("jobs/dead/"+item, `1 3 5 "exit status 1" x`))
	ids := []string{"service_down/web", "host_lost/h7", "dead_letters/jobs"}
	found := m.awaitProblems(ids...)
	for i, p := range found {
		// Only the host has no time in a record, because no sweep runs here.
		if p.Since.Before(start) || p.Since.After(time.Now()) || p.AtLeast != (i == 1) || !m.awaitProblems(ids...)[i].Since.Equal(p.Since) {
			t.Errorf("%s began at %+v", p.ID, p.Start)
		}
	}
	if !strings.Contains(found[0].Cause.Text, "no database") || !strings.Contains(found[2].Cause.Text, "exit status 1") {
		t.Errorf("wrong causes: %+v", found)
	}
	o := get[overview](m, "overview")
	if o.Summary.Kind != "cluster.troubled" || o.ProblemCount != len(o.Problems) || o.ProblemCount-len(o.Troubles) != 3 || len(o.Missing) != 1 || o.Members[0].Release == "" {
		t.Errorf("overview: %+v", o)
	}
	var series, total float64
	for _, s := range must.Get(metrics.Gather())[0].GetMetric() {
		series++
		if s.GetLabel()[0].GetValue() != "cluster" {
			total += s.GetGauge().GetValue()
		}
	}
	if series != 36 || total != 3 {
		t.Errorf("muster_problems has %v series that add up to %v", series, total)
	}

	root, ann := m.enableUsers(registry.Ref{NS: "default", Svc: "web"}.InstanceKey())
	if p := ann.awaitProblems("service_down/web")[0]; strings.Contains(p.Cause.Text, "no database") {
		t.Errorf("ann sees the output: %s", p.Cause.Text)
	}
	if o := get[overview](ann, "overview"); o.ProblemCount-len(o.Troubles) != 1 || len(o.Missing) != 0 || !get[Problems](ann, "problems").Restricted {
		t.Errorf("ann's overview: %+v", o)
	}
	root.commit(clientv3.OpDelete("jobs/", clientv3.WithPrefix()), clientv3.OpDelete(hostrecord.HostKey("h7")))
	root.commit(instanceWithStatus("web", "a", "h1", registry.StatusPassing)...)
	root.awaitProblems()
}

func TestProblemPagesSurviveARepair(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	for _, svc := range []string{"a", "b", "c"} {
		m.commit(instanceWithStatus(svc, "x", "h1", registry.StatusCritical)...)
	}
	m.awaitProblems("service_down/a", "service_down/b", "service_down/c")
	first := get[Problems](m, "problems?kind=service_down&limit=1")
	m.commit(instanceWithStatus("b", "x", "h1", registry.StatusPassing)...)
	m.awaitProblems("service_down/a", "service_down/c")
	rest := get[Problems](m, "problems?kind=service_down&from="+url.QueryEscape(first.Next))
	if first.Count != 3 || len(first.Problems) != 1 || len(rest.Problems) != 1 || rest.Problems[0].Service != "c" || rest.Next != "" {
		t.Errorf("pages: %+v, %+v", first, rest)
	}
	if e := get[ErrorBody](m, "problems?kind=down"); !strings.Contains(e.Text, "service_down") {
		t.Errorf("unknown kind: %s", e.Text)
	}
}

func TestFailoverReplacesDownAndJoinsItsCause(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	confirm := func(at time.Time) { m.put(linkstate.CursorKey("eu"), string(linkstate.Cursor{Heard: at}.Encode())) }
	// The instance comes first, because a catalog without it would yield the same problem IDs.
	m.commit(instanceWithStatus("web", "a", "h1", registry.StatusCritical)...)
	m.put(linkstate.NameKey, "us")
	for _, svc := range []string{"web", "remote", "mail"} {
		policy := registry.Service{NS: "default", Name: svc, Failover: []string{"eu"}}
		m.put(registry.ServiceKey("default", svc), string(policy.Encode()))
		op := instanceWithStatus(svc, "far", "f1", registry.StatusPassing)[0]
		m.put(linkstate.Key("eu", string(op.KeyBytes())), string(op.ValueBytes()))
	}
	confirm(time.Now())
	// The catalog receives policies and replicas on separate watches, so wait until it has both.
	m.awaitProblems("service_failed_over/mail", "service_failed_over/remote", "service_failed_over/web")
	m.put(hostrecord.HostKey("h7"), string(hostrecord.Encode(hostrecord.Host{Lost: time.Now(), Services: []string{"mail"}})))
	found := m.awaitProblems("host_lost/h7", "service_failed_over/remote", "service_failed_over/web")
	if found[0].Problem.Args["remote"] != "mail" || found[2].DC != "eu" || !strings.Contains(found[2].Cause.Text, "no database") {
		t.Errorf("got %+v", found)
	}
	confirm(time.Now().Add(-time.Minute))
	if link := m.awaitProblems("link_stale/eu", "host_lost/h7", "service_failed_over/web")[0]; len(link.Services) != 3 {
		t.Errorf("the stale link lists %q", link.Services)
	}
	// The lookups of a user who may not read the replica do not fail over.
	_, ann := m.enableUsers(registry.Prefix)
	ann.awaitProblems("service_down/web")
}

func TestServiceWithOnlyRemoteInstancesIsDownWhenTheyEnd(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	confirm := func(at time.Time) { m.put(linkstate.CursorKey("eu"), string(linkstate.Cursor{Heard: at}.Encode())) }
	policy := registry.Service{NS: "default", Name: "pay", Failover: []string{"eu"}}
	op := instanceWithStatus("pay", "far", "f1", registry.StatusPassing)[0]
	remote := linkstate.Key("eu", string(op.KeyBytes()))
	m.put(linkstate.NameKey, "us")
	m.put(registry.ServiceKey("default", "pay"), string(policy.Encode()))
	m.put(remote, string(op.ValueBytes()))
	confirm(time.Now())
	m.awaitProblems("service_failed_over/pay")

	m.commit(clientv3.OpDelete(remote))
	if p := m.awaitProblems("service_down/pay")[0]; p.Severity != problem.Critical || p.Cause.Kind != "cause.failover_empty" {
		t.Errorf("got %+v", p)
	}
	// A replica whose initial sync is not finished says nothing about the service.
	confirm(time.Time{})
	m.awaitProblems("link_stale/eu")
	confirm(time.Now().Add(-time.Minute))
	if p := m.awaitProblems("service_down/pay", "link_stale/eu")[0]; p.Cause.Kind != "cause.failover_unheard" {
		t.Errorf("with a stale replica: %+v", p)
	}
	_, ann := m.enableUsers(registry.Prefix)
	ann.awaitProblems()
}

func TestSightingsForgetProblemsThatMayHaveCleared(t *testing.T) {
	var s sightings
	start, seen := time.Unix(1800000000, 0), []problem.Finding{{ID: "a"}}
	for _, step := range []struct {
		at       int // in seconds after start, like want
		found    []problem.Finding
		complete bool
		want     int // -1 if the problem is forgotten
	}{
		{0, seen, true, 0}, {60, nil, false, 0}, {80, seen, true, 0}, {81, nil, true, -1}, {82, seen, false, 82}, {200, seen, true, 200}, {300, nil, false, -1},
	} {
		s.note(step.found, start.Add(time.Duration(step.at)*time.Second), step.complete)
		if got := s.first("a"); got.IsZero() != (step.want < 0) || step.want >= 0 && got.Sub(start) != time.Duration(step.want)*time.Second {
			t.Errorf("at %d s: first seen at %v, want %d s", step.at, got, step.want)
		}
	}
}

func TestSamplesDateWhatTheJournalHasForgotten(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(1800000000+seconds, 0).UTC() }
	h := dater{api: &API{member: new(server.Insight), started: at(0), startRev: 5}, samples: []sample{
		{time: at(10), rev: 7}, {time: at(20), rev: 9, hasLeader: true}, {time: at(30), rev: 9}, {time: at(40), rev: 9},
	}}
	h.api.member.Journal.Note(9, at(15).UnixNano(), journal.Put, 1, 1, nil)
	for rev, want := range map[int64]problem.Start{
		0: {}, 5: {Since: at(0), AtLeast: true}, 6: {Since: at(10), AtLeast: true}, 8: {Since: at(20), AtLeast: true}, 9: {Since: at(15)}, 10: {},
	} {
		if got := h.when(rev); got != want {
			t.Errorf("revision %d: got %v, want %v", rev, got, want)
		}
	}
	// Without a quorum the rules' clock stops, so that links do not go stale.
	got := []time.Time{h.lastCurrent(at(15)), h.lastCurrent(at(25)), h.leaderlessSince()}
	if want := []time.Time{at(20), at(25), at(30)}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// BenchmarkProblems times the route with 10,000 hosts and 10,000 services of 17 instances each. The
// health of an instance changes before every request.
func BenchmarkProblems(b *testing.B) {
	const hosts, perHost = 10_000, 17
	m := startMember(b)
	host := func(i int) (name string, record hostrecord.Host) {
		for k := range perHost {
			record.Services = append(record.Services, fmt.Sprint("s", (i+k)%hosts))
		}
		return fmt.Sprint("h", i), record
	}
	lease := int64(must.Get(m.Grant(b.Context(), 3600)).ID)
	for _, c := range []struct {
		name   string
		status registry.Status
		lease  int64
	}{
		{"healthy", registry.StatusPassing, lease},
		{"all services down", registry.StatusCritical, lease},
		{"all hosts lost", registry.StatusPassing, 0},
	} {
		for i := range hosts {
			name, record := host(i)
			record.Lease = c.lease
			ops := []clientv3.Op{clientv3.OpPut(hostrecord.HostKey(name), string(hostrecord.Encode(record)))}
			for _, svc := range record.Services {
				ops = append(ops, instanceWithStatus(svc, name, name, c.status)...)
			}
			m.commit(ops...)
		}
		b.Run(c.name, func(b *testing.B) {
			get[Problems](m, "problems")
			for b.Loop() {
				m.commit(instanceWithStatus("s0", "h0", "h0", c.status)...)
				get[Problems](m, "problems")
			}
		})
	}
}
