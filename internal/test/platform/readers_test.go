//go:build linux

package platform

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/balance"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

const templateReader = "a template"

// An answer is a key's value, or the sorted addresses of a service.
type answer struct {
	value string
	stale bool
	err   error
}

func (a answer) String() string {
	switch {
	case a.err != nil:
		return fmt.Sprintf("an error (%v)", a.err)
	case a.stale:
		return fmt.Sprintf("%q marked stale", a.value)
	}
	return strconv.Quote(a.value)
}

// A probe sends one query to one reader.
type probe struct {
	reader string
	at     *process // nil for a reader in the test's process
	query  query
	read   func() answer
	// cannotMark means that the reader's API cannot mark a result as stale. During a fault, the
	// reader must return an answer that was correct at some time since the fault began.
	cannotMark bool
}

func (p *probe) up() bool { return p.at == nil || p.at.up.Load() }

func (p *probe) String() string {
	if p.at == nil {
		return p.query.name + " from " + p.reader
	}
	return p.query.name + " from " + p.reader + " on " + p.at.name
}

func (w *world) addProbes() {
	add := func(reader string, at *process, q query, read func() answer) *probe {
		p := &probe{reader: reader, at: at, query: q, read: read}
		w.probes = append(w.probes, p)
		return p
	}
	addLookups := func(at *process, q query, dnsAddress string, client *http.Client, url string) {
		add("DNS", at, q, func() answer { return w.readDNS(dnsAddress, q) })
		add("HTTP", at, q, func() answer { return w.readHTTP(client, url+q.path()) })
		add("a stream", at, q, w.follow(at, client, url+q.path()).read)
	}
	client, balancer := w.openBalancer()
	for _, q := range queries {
		for _, h := range w.hosts {
			add(templateReader, h.process, q, func() answer { return h.readTemplate(q) })
			if q.key != "" {
				add("Consul's API", h.process, q, func() answer { return h.readConsulKey(q) })
				// The timeout is long because the agent hashes the password at the first login,
				// which is slow on a busy machine.
				etcd := w.openSDK(sdk.Config{Endpoints: []string{h.etcd}, Username: "reader", Password: password, Timeout: 4 * requestTime})
				add("the etcd endpoint", h.process, q, func() answer { return w.readSerializable(etcd, q) }).cannotMark = true
				continue
			}
			add("Consul's API", h.process, q, func() answer { return h.readConsul(q) })
			addLookups(h.process, q, h.dns, w.plain, asReader(h.http))
		}
		if q.key != "" {
			continue
		}
		for _, m := range w.local.members {
			addLookups(m.process, q, m.dns, w.reader, m.url)
		}
		add("the balancer", nil, q, func() answer { return w.readBalancer(balancer, q) })
		add("balance.Lookup", nil, q, func() answer { return w.readLookup(client, q) }).cannotMark = true
	}
	add("the link's copy", nil, copiedKeyQuery, w.readCopiedKey)
}

// asReader returns the URL of an agent's listener with the reader's credentials.
func asReader(address string) string { return "http://reader:" + password + "@" + address }

func (q query) dcParameter() string {
	if q.dc == "" {
		return ""
	}
	return "?dc=" + q.dc
}

func (q query) path() string { return "/v1/services/" + q.service + q.dcParameter() }

func (q query) hostname() string {
	if q.dc != "" {
		return q.service + ".svc." + q.dc + ".dc.muster.internal"
	}
	return q.service + ".svc.muster.internal"
}

func (q query) template() string {
	if q.key != "" {
		return "{{key `" + q.key + "`}}"
	}
	return "{{range service `" + q.name + "`}}{{.Address}} {{end}}\n"
}

func (w *world) readDNS(server string, q query) (a answer) {
	question := new(dns.Msg).SetQuestion(q.hostname()+".", dns.TypeA).SetEdns0(1232, false)
	reply, _, err := (&dns.Client{Timeout: requestTime}).ExchangeContext(w.ctx, question, server)
	if err != nil {
		return answer{err: err}
	}
	if reply.Rcode != dns.RcodeSuccess && reply.Rcode != dns.RcodeNameError {
		return answer{err: errors.New(dns.RcodeToString[reply.Rcode])}
	}
	var addrs []string
	for _, record := range reply.Answer {
		if r, ok := record.(*dns.A); ok {
			addrs = append(addrs, r.A.String())
		}
	}
	if opt := reply.IsEdns0(); opt != nil {
		a.stale = slices.ContainsFunc(opt.Option, func(o dns.EDNS0) bool {
			e, ok := o.(*dns.EDNS0_EDE)
			return ok && (e.InfoCode == dns.ExtendedErrorCodeStaleAnswer || e.InfoCode == dns.ExtendedErrorCodeStaleNXDOMAINAnswer)
		})
	}
	a.value = canonical(addrs)
	return a
}

// wireInstance is an instance in the registry's HTTP API.
type wireInstance struct {
	ID        string
	Endpoints []struct{ Addr string }
}

func addressesOf(instances []wireInstance) string {
	var addrs []string
	for _, i := range instances {
		for _, e := range i.Endpoints {
			addrs = append(addrs, e.Addr)
		}
	}
	return canonical(addrs)
}

func positive(header string) bool { return header != "" && header != "0" }

func (w *world) readHTTP(client *http.Client, url string) answer {
	r, err := call(w.ctx, client, http.MethodGet, url, "")
	var service struct{ Instances []wireInstance }
	if err == nil {
		err = json.Unmarshal(r.body, &service)
	}
	return answer{value: addressesOf(service.Instances), stale: positive(r.header.Get("Age")), err: err}
}

func consulStale(h http.Header) bool {
	return h.Get("X-Consul-KnownLeader") == "false" || positive(h.Get("X-Consul-LastContact"))
}

func (h *host) readConsul(q query) answer {
	url := asReader(h.consul) + "/v1/health/service/" + q.service + "?passing"
	if q.dc != "" {
		url += "&dc=" + q.dc
	}
	if q.failover {
		url += "&failover"
	}
	r, err := call(h.w.ctx, h.w.plain, http.MethodGet, url, "")
	var entries []struct{ Service struct{ Address string } }
	if err == nil {
		err = json.Unmarshal(r.body, &entries)
	}
	var addrs []string
	for _, e := range entries {
		addrs = append(addrs, e.Service.Address)
	}
	return answer{value: canonical(addrs), stale: consulStale(r.header), err: err}
}

func (h *host) readConsulKey(q query) answer {
	r, err := call(h.w.ctx, h.w.plain, http.MethodGet, asReader(h.consul)+"/v1/kv/"+q.key+"?raw", "")
	if r.code == http.StatusNotFound {
		r.body, err = nil, nil
	}
	return answer{value: string(r.body), stale: consulStale(r.header), err: err}
}

// readTemplate returns the rendered file. The answer counts as stale unless the agent's status
// reports the template as current.
func (h *host) readTemplate(q query) answer {
	s, err := h.status()
	if err != nil {
		return answer{err: err}
	}
	state, stateErr := s.templateState(h.rendered(q))
	text, err := os.ReadFile(h.rendered(q))
	return answer{value: canonical(strings.Fields(string(text))), stale: state != "current", err: errors.Join(stateErr, err)}
}

// readSerializable reads a key with a serializable read, which an agent may answer from its local
// cache.
func (w *world) readSerializable(client *sdk.Client, q query) answer {
	r, err := client.Get(w.ctx, q.key, sdk.WithSerializable())
	if err != nil || len(r.KVs) == 0 {
		return answer{err: err}
	}
	return answer{value: string(r.KVs[0].Value)}
}

// readCopiedKey returns the link's replica of a key. The answer counts as stale if `muster ctl dc
// list` shows a problem.
func (w *world) readCopiedKey() answer {
	i := slices.IndexFunc(w.local.members, func(m *member) bool { return m.up.Load() })
	if i < 0 {
		return answer{err: errors.New("no member is up")}
	}
	ctx, cancel := context.WithTimeout(w.ctx, requestTime)
	defer cancel()
	r, err := w.local.members[i].admin.Get(ctx, copiedKey)
	if err != nil {
		return answer{err: err}
	}
	var a answer
	if len(r.Kvs) > 0 {
		a.value = string(r.Kvs[0].Value)
	}
	held := w.link.holding && a.value == w.link.held
	if a.value != w.keys[remoteKey] && !held {
		copies, _, err := w.link.status()
		a.stale, a.err = slices.ContainsFunc(copies, func(s linkStatus) bool { return s.To != "" && !s.healthy() }), err
	}
	return a
}

func (w *world) openSDK(config sdk.Config) *sdk.Client {
	client, err := sdk.Open(w.ctx, config)
	w.must(err)
	w.onClose(func() { _ = client.Close() })
	return client
}

func (w *world) openBalancer() (*sdk.Client, *balance.Balancer) {
	client := w.openSDK(sdk.Config{Endpoints: w.local.endpoints(), TLS: w.readerTLS})
	balancer, err := balance.Open(w.ctx, balance.Config{Client: client, Policy: "rr", Follow: w.scopeOf(0)})
	w.must(err)
	w.onClose(balancer.Close)
	return client, balancer
}

// destinations is a transport that records where requests go, and sends nothing.
type destinations map[string]bool

func (d destinations) RoundTrip(r *http.Request) (*http.Response, error) {
	d[r.URL.Hostname()] = true
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

// readBalancer returns the addresses that the balancer sends requests to.
func (w *world) readBalancer(b *balance.Balancer, q query) answer {
	const requests = 200 // enough to reach a new instance, which starts with a small share
	ctx, cancel := context.WithTimeout(w.ctx, requestTime)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+q.hostname(), nil)
	if err != nil {
		return answer{err: err}
	}
	stale := b.Staleness(balance.Target{NS: registry.DefaultNamespace, Service: q.service, Port: "http", DC: q.dc}) > 0
	reached := destinations{}
	transport := b.Transport(reached)
	for range requests {
		resp, err := transport.RoundTrip(req)
		if err != nil {
			return answer{stale: stale, err: except(err, balance.ErrNoInstance)}
		}
		_ = resp.Body.Close()
	}
	return answer{value: canonical(slices.Collect(maps.Keys(reached))), stale: stale}
}

func (w *world) readLookup(client *sdk.Client, q query) answer {
	ctx, cancel := context.WithTimeout(w.ctx, requestTime)
	defer cancel()
	addrs, err := balance.Lookup(ctx, client, q.service+q.dcParameter())
	for i := 0; i < len(addrs) && err == nil; i++ {
		addrs[i], _, err = net.SplitHostPort(addrs[i])
	}
	return answer{value: canonical(addrs), err: except(err, balance.ErrNoInstance)}
}
