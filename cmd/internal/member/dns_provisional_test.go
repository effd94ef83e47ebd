package member

import (
	"context"
	"encoding/binary"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// A restartTest has real members with a service, a replica and records. It queries the first member.
type restartTest struct {
	*testing.T
	*cluster.Cluster
	first *cluster.Server
}

func newRestartTest(t *testing.T, members int) (*restartTest, *clientv3.Client) {
	c := cluster.New(t, cluster.ServerCommand(t)[0], "127.0.0.1", members, "--bcrypt-cost=4")
	c.StartAll(t)
	r := &restartTest{t, c, c.Members[0]}
	ctx, endpoints := t.Context(), []string{r.first.URL(r.first.Client)}
	client, err := sdk.Open(ctx, sdk.Config{Endpoints: endpoints})
	must.Do(r, err)
	defer client.Close()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	must.Do(r, err)
	t.Cleanup(func() { etcd.Close() })

	db := registry.Instance{
		NS: "default", Svc: "db", ID: "a", Node: "h1",
		Endpoints: []registry.Endpoint{{Name: "sql", Proto: "tcp", Addr: "127.0.0.9", Port: 5432}},
	}
	must.Have(client.Txn(ctx, sdk.Txn{Then: []sdk.Op{
		sdk.OpPut(db.Ref().InstanceKey(), db.Encode()),
		sdk.OpPut(linkstate.NameKey, []byte("us")),
		sdk.OpPut(linkstate.Key("eu", db.Ref().InstanceKey()), db.Encode()),
		sdk.OpPut(linkstate.CursorKey("eu"), linkstate.Cursor{Heard: time.Now()}.Encode()),
	}}))(r)
	must.Do(r, records.Set(ctx, client, "note.example.", "TXT", 0, "hello"))
	must.Do(r, records.Set(ctx, client, "out."+defaultZone, "CNAME", 0, "other.test."))
	must.Do(r, records.Set(ctx, client, "dangling."+defaultZone, "CNAME", 0, "none.svc."+defaultZone))
	return r, etcd
}

// lookUp returns the first reply to a query such as "A db.svc": "current", "stale" or an rcode.
func (r *restartTest) lookUp(network, query string) string {
	r.Helper()
	qtype, name, _ := strings.Cut(query, " ")
	if !dns.IsFqdn(name) {
		name += "." + defaultZone
	}
	question := new(dns.Msg).SetQuestion(name, dns.StringToType[qtype]).SetEdns0(1232, false)
	var reply *dns.Msg
	must.Do(r, cluster.Poll(r.Context(), 20*time.Second, time.Millisecond, func() (err error) {
		reply, _, err = (&dns.Client{Net: network}).Exchange(question, r.first.DNS)
		return err
	}))

	switch {
	case reply.Rcode != dns.RcodeSuccess || len(reply.Answer) == 0:
		return dns.RcodeToString[reply.Rcode]
	case strings.Contains(reply.String(), "Stale Answer"):
		return "stale"
	}
	return "current"
}

func (r *restartTest) want(want string, queries ...string) {
	r.Helper()
	for _, query := range queries {
		for _, network := range []string{"udp", "tcp"} {
			if got := r.lookUp(network, query); got != want {
				r.Errorf("%s over %s: got %s, want %s", query, network, got, want)
			}
		}
	}
}

// wantNoGap repeats positive queries until the member gives negative answers too.
func (r *restartTest) wantNoGap() {
	r.Helper()
	cluster.Eventually(r, 30*time.Second, time.Microsecond, "a negative answer", func() bool {
		for _, query := range []string{"A db.svc", "A db.service.eu", "TXT note.example."} {
			if got := r.lookUp("udp", query); got != "stale" && got != "current" {
				r.Fatalf("%s: got %s, want records", query, got)
			}
		}
		return r.lookUp("udp", "A none.svc") == "NXDOMAIN"
	})
}

// isolate stops all members. After its next start, the first takes long to detect an outage.
func (r *restartTest) isolate() {
	r.first.Stop(r)
	r.first.Args = append(r.first.Args, "--election-timeout=20000")
	for _, m := range r.Members[1:] {
		m.Kill()
	}
}

func TestRestartedMemberGivesOnlyPositiveAnswersAtOnce(t *testing.T) {
	slot.Parallel(t)
	r, etcd := newRestartTest(t, 3)
	must.Have(etcd.UserAdd(t.Context(), "root", "secret"))(r)
	must.Have(etcd.UserGrantRole(t.Context(), "root", "root"))(r)
	must.Have(etcd.AuthEnable(t.Context()))(r)
	r.isolate()

	for range 2 { // after SIGTERM, and then after SIGKILL
		r.first.Launch(t)
		r.want("stale", "A db.svc", "SRV db.svc", "A h1.node", "PTR 9.0.0.127.in-addr.arpa.",
			"A db.service.eu", "TXT note.example.", "A out", "SOA "+defaultZone)
		r.want("NOERROR", "AAAA db.svc")
		r.want("SERVFAIL", "A none.svc", "AAAA none.svc", "A dangling", "PTR 8.0.0.127.in-addr.arpa.")

		for _, m := range r.Members[1:] {
			m.Launch(t)
		}
		r.wantNoGap()
		r.first.AwaitReady(t)
		r.want("current", "A db.svc", "TXT note.example.")
		for _, m := range r.Members {
			m.Kill()
		}
	}
}

func TestProvisionalDataIsRecentAndOnlyForDNS(t *testing.T) {
	slot.Parallel(t)
	r, _ := newRestartTest(t, 3)
	r.isolate()
	launch := func(age time.Duration) {
		r.first.Kill()
		confirmed := binary.BigEndian.AppendUint64(nil, uint64(time.Now().Add(-age).UnixNano()))
		must.Do(r, os.WriteFile(filepath.Join(r.first.Dir, datadir.Lock), confirmed, 0o600))
		r.first.Launch(t)
	}
	for _, age := range []time.Duration{maxProvisionalAge + time.Second, -time.Hour} {
		launch(age)
		r.want("SERVFAIL", "A db.svc")
	}

	launch(90 * time.Second)
	r.want("stale", "A db.svc")
	r.wantUnavailable(http.MethodGet, "/v1/services", "")
	r.wantUnavailable(http.MethodPost, "/v3/kv/range", `{"key":"YQ==","serializable":true}`)

	r.first.Args = append(r.first.Args, cluster.FastElections...)
	launch(0)
	r.wantNoGap() // until the member detects the outage
}

// wantUnavailable checks that an HTTP request waits, or gets the status 503.
func (r *restartTest) wantUnavailable(method, path, body string) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), 300*time.Millisecond)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, r.first.URL(r.first.Client)+path, strings.NewReader(body))
	must.Do(r, err)
	response, err := http.DefaultClient.Do(request)
	if ctx.Err() != nil {
		return
	}
	must.Do(r, err)
	defer response.Body.Close()
	if response.StatusCode != http.StatusServiceUnavailable {
		r.Errorf("%s: got %s, want 503", path, response.Status)
	}
}

func TestOnlyMemberFailsNoLookupAfterACrash(t *testing.T) {
	slot.Parallel(t)
	r, _ := newRestartTest(t, 1)
	r.first.Kill()
	r.first.Launch(t)
	r.wantNoGap()
}
