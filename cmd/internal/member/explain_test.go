package member

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// An explainCase is a state of a service's keys. In its keys, $ stands for the service's name.
type explainCase struct {
	keys []string // alternating keys below /muster/ and values
	// summary lists the kinds of the explanation's summary, without their prefix "service.". The
	// number of instances that it reports in DNS follows the kind that has that number.
	summary string
	dns     string // the response code and the records of the answer to an A query
}

func explainCases() map[string]explainCase {
	at := func(addr, more string) string {
		return `{"node":"h-$",` + more + `"endpoints":[{"addr":"` + addr + `","port":80}]}`
	}
	const (
		a, b, policy, healthA = "v1/inst/default/$/a", "v1/inst/default/$/b", "v1/svc/default/$", "v1/health/default/$/a"
		critical              = `{"status":"CRITICAL"}`
	)
	one, two := []string{a, at("10.0.0.1", "")}, []string{a, at("10.0.0.1", ""), b, at("10.0.0.2", "")}
	with := func(base []string, more ...string) []string { return slices.Concat(base, more) }
	failing := func(dc, more string) []string {
		return []string{healthA, critical, policy, `{` + more + `"failover_dcs":["` + dc + `"]}`, "far/" + dc + "/" + a, at("10.9.0.1", "")}
	}
	override := strings.TrimPrefix(registry.Ref{NS: "default", Svc: "$", ID: "a"}.OverrideKey(), linkstate.Reserved)
	node := strings.TrimPrefix(registry.NodeOverrideKey("h-$"), linkstate.Reserved)
	return map[string]explainCase{
		"healthy":      {two, "serving=2", "NOERROR 10.0.0.1 10.0.0.2"},
		"warning":      {with(one, healthA, `{"status":"WARNING"}`), "serving=1 instance.impaired", "NOERROR 10.0.0.1"},
		"protected":    {with(one, healthA, critical, policy, `{"protect_threshold":0.5}`), "serving=1 instance.impaired", "NOERROR 10.0.0.1"},
		"weightless":   {[]string{a, at("10.0.0.1", `"weight":0,`)}, "serving=1 weightless", "NOERROR 10.0.0.1"},
		"node-drained": {with(one, node, `{"admin":"drain"}`), "serving=0 instance.out", "NOERROR"},
		"bad-override": {with(two, override, "?"), "serving=1 instance.out", "NOERROR 10.0.0.2"},
		"bad-node":     {with(one, node, "?"), "serving=0 instance.out", "NOERROR"},
		"bad-health":   {with(two, healthA, "?"), "serving=1 instance.out", "NOERROR 10.0.0.2"},
		"bad-instance": {with(one, b, "?"), "serving=1 instance.gone", "NOERROR 10.0.0.1"},
		"bad-policy":   {with(one, policy, "?"), "serving=1 policy_invalid", "NOERROR 10.0.0.1"},
		"worker":       {with(one, b, `{"endpoints":"none"}`), "serving=1 workers", "NOERROR 10.0.0.1"},
		"no-endpoints": {with(one, b, `{}`), "serving=1 no_endpoints", "NOERROR 10.0.0.1"},
		"mixed":        {with(one, b, at("db.example", "")), "serving=2 srv_only", "NOERROR 10.0.0.1"},
		"external":     {[]string{policy, `{"external_name":"db.example"}`}, "serving=0 dns_cname", "NOERROR db.example."},
		"nxdomain":     {with(one, healthA, critical, policy, `{"empty_answer":"nxdomain"}`), "serving=0 instance.out dns_nxdomain", "NXDOMAIN"},
		"failed-over":  {with(one, failing("eu", "")...), "failed_over=1 healthy instance.out", "NOERROR 10.9.0.1"},
		"below":        {with(two, failing("eu", `"failover_below":0.9,`)...), "failed_over=1 healthy instance.out", "NOERROR 10.9.0.1"},
		"unprotected":  {with(two, failing("eu", `"protect_threshold":0.5,`)...), "serving=1 instance.out", "NOERROR 10.0.0.2"},
		"stale-link":   {with(one, failing("stale", "")...), "failed_over=1 healthy replica_stale instance.out", "NOERROR 10.9.0.1"},
		"expired-link": {with(one, failing("expired", "")...), "serving=0 failover_unusable instance.out", "NOERROR"},
		"new-link":     {with(one, failing("new", "")...), "serving=0 failover_unusable instance.out dns_failing", "SERVFAIL"},
		"empty-link":   {[]string{policy, `{"failover_dcs":["eu"]}`}, "serving=0 failover_empty", "NOERROR"},
		"alias-taken":  {with(one, "v1/svc/default/older", `{"aliases":["db"]}`, policy, `{"aliases":["db"]}`), "serving=1 alias_taken", "NOERROR 10.0.0.1"},
	}
}

// An explainRig is a member with its registry and DNS server.
type explainRig struct {
	*testing.T
	url    string
	client *sdk.Client
}

func newExplainRig(t *testing.T) explainRig {
	cfg, parts := server.Default(), DefaultParts()
	cfg.DataDir, cfg.UnsafeNoFsync, parts.dns.listen = t.TempDir(), true, "127.0.0.1:0"
	cfg.ListenClientURLs, cfg.ListenPeerURLs = []string{"http://127.0.0.1:0"}, []string{"http://127.0.0.1:0"}
	cfg.Logger, cfg.Registry = slog.New(slog.DiscardHandler), prometheus.NewRegistry()
	r := explainRig{T: t}
	r.ok(parts.Mount(&cfg))
	s, err := server.Open(t.Context(), cfg)
	r.ok(err)
	t.Cleanup(func() { s.Close(context.WithoutCancel(t.Context())) })
	<-s.Ready()
	r.url = s.ClientURLs()[0]
	r.client, err = sdk.Open(t.Context(), sdk.Config{Endpoints: []string{r.url}})
	r.ok(err)
	t.Cleanup(func() { r.client.Close() })
	return r
}

func (r explainRig) ok(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r explainRig) put(key, value string) int64 {
	result, err := r.client.Put(r.Context(), key, []byte(value))
	r.ok(err)
	return result.Header.Revision
}

func (r explainRig) get(route string, answer any) {
	q, err := http.NewRequestWithContext(r.Context(), http.MethodGet, r.url+inspect.Path+route, nil)
	r.ok(err)
	q.Close = true
	response, err := http.DefaultClient.Do(q)
	r.ok(err)
	defer response.Body.Close()
	r.ok(json.NewDecoder(response.Body).Decode(answer))
}

// summary returns a service's summary in the format of explainCase.summary.
func (r explainRig) summary(query string) string {
	var e inspect.Explanation
	r.get("explain/service?name="+query, &e)
	var words []string
	for _, f := range e.Summary {
		words = append(words, strings.TrimSuffix(strings.TrimPrefix(f.Kind, "service.")+"="+f.Args["serving"], "="))
	}
	return strings.Join(words, " ")
}

// resolve returns the DNS server's answer in the format of explainCase.dns.
func (r explainRig) resolve(service string) string {
	var all struct {
		Answers []struct {
			Rcode   string
			Records []string
		}
	}
	r.get("dns?service="+service, &all)
	if len(all.Answers) == 0 {
		return ""
	}
	var data []string
	for _, line := range all.Answers[0].Records {
		data = append(data, line[strings.LastIndexByte(line, '\t')+1:])
	}
	slices.Sort(data)
	return strings.TrimSpace(all.Answers[0].Rcode + " " + strings.Join(data, " "))
}

// await waits until look returns want, because the catalog follows the store with a short delay.
func (r explainRig) await(what, want string, look func() string) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	for got := look(); got != want; got = look() {
		if !retry.Sleep(ctx, 10*time.Millisecond) {
			r.Fatalf("%s: got %q, want %q", what, got, want)
		}
	}
}

func TestExplainAgreesWithDNS(t *testing.T) {
	slot.Parallel(t)
	r := newExplainRig(t)
	r.put(linkstate.NameKey, "here")
	now := time.Now()
	for dc, heard := range map[string]time.Time{"eu": now, "stale": now.Add(-time.Hour), "expired": now.Add(-48 * time.Hour), "new": {}} {
		r.put(linkstate.CursorKey(dc), string(linkstate.Cursor{Heard: heard}.Encode()))
	}
	var last int64
	for name, c := range explainCases() {
		for i := 0; i < len(c.keys); i += 2 {
			last = r.put(linkstate.Reserved+strings.ReplaceAll(c.keys[i], "$", name), strings.ReplaceAll(c.keys[i+1], "$", name))
		}
	}
	for name, c := range explainCases() {
		r.await(name+" in DNS", c.dns, func() string { return r.resolve(name) })
		r.await(name+" explained", c.summary, func() string { return r.summary(name) })
	}

	lease, err := r.client.Grant(t.Context(), time.Hour)
	r.ok(err)
	_, err = r.client.Put(t.Context(), registry.Ref{NS: "default", Svc: "suspect", ID: "a"}.InstanceKey(),
		[]byte(explainCases()["healthy"].keys[1]), sdk.WithLease(lease.ID))
	r.ok(err)
	r.put(fmt.Sprintf("%s%016x", registry.SuspectMark, lease.ID), "{}")
	r.await("suspect in DNS", "NOERROR 10.0.0.1", func() string { return r.resolve("suspect") })
	const explained = "serving=1 instance.impaired suspect.last_resort probes_differ"
	r.await("suspect explained", explained, func() string { return r.summary("suspect") })

	const instance = `{"endpoints":[{"addr":"10.0.0.%d","port":80}]}`
	for i, id := range []string{"a", "b"} {
		r.put(registry.Ref{NS: "shop", Svc: registry.Label("Cart_API"), ID: id}.InstanceKey(), fmt.Sprintf(instance, i))
	}
	r.put(registry.ServiceKey("shop", registry.Label("Cart_API")), `{"aliases":["cart"],"max_answers":1}`)
	r.put(registry.ServiceKey("default", "retired"), `{"aliases":["old"]}`)
	r.put("/skydns/internal/muster/old/x", `{"host":"10.0.0.9"}`)
	for query, want := range map[string]string{
		"Cart_API.shop":                      "known_as serving=2 dns_sample",
		"cart":                               "known_as serving=2 dns_sample",
		"retired":                            "serving=0 alias_stored",
		fmt.Sprint("failed-over&rev=", last): "healthy failover_unknown instance.out",
	} {
		r.await(query, want, func() string { return r.summary(query) })
	}
}
