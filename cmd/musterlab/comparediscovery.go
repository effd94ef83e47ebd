package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/internal/load/histogram"
)

// A registryComparison holds the flags of `musterlab compare-discovery` and `musterlab compare-blocking`.
type registryComparison struct {
	comparison
	instances, registrations, queries, watchers, changes int
}

const kindConsul = "consul"

func compareDiscoveryCommand() *cobra.Command {
	c := registryComparison{binaries: map[string]string{}, results: measurements{}, mayFail: 0.01}
	var consul string
	cmd := &cobra.Command{
		Use:   "compare-discovery --consul PATH",
		Short: "Run the same registry workloads on Consul and Muster",
		Long: `Run the same registry workloads on a Consul server and a Muster member, and compare the medians: time from an HTTP
registration to the DNS answer, CPU time per DNS query, watch latency with many watchers, and memory per instance.

Each server runs alone on the first core, with its data on disk. The registry is preloaded with --instances instances.`,
		Example: "  musterlab compare-discovery --consul $(command -v consul) -w markdown",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if min(c.rounds, c.instances, c.registrations, c.queries, c.watchers, c.changes) < 1 {
				return usagef("--rounds, --instances, --registrations, --questions, --watchers and --changes must be at least 1")
			}
			return c.run(cmd, consul, fmt.Sprintf("with %d instances preloaded", c.instances), c.measure)
		},
	}
	f := cmd.Flags()
	f.StringVar(&consul, "consul", "", "path of the consul binary")
	c.addTo(f)
	f.IntVar(&c.instances, "instances", 10_000, "number of instances to preload")
	f.IntVar(&c.registrations, "registrations", 500, "number of sequential registrations, each timed until DNS returns it")
	f.IntVar(&c.queries, "questions", 100_000, "number of DNS queries")
	f.IntVar(&c.watchers, "watchers", 1000, "number of connections that watch one service")
	f.IntVar(&c.changes, "changes", 10, "number of changes to the watched service")
	f.StringVarP(&c.output, "write-out", "w", "simple", "output format: simple or markdown")
	return cmd
}

// run measures Consul and Muster in turn, and prints the medians below a heading.
func (c *registryComparison) run(cmd *cobra.Command, consul, heading string, measure func(ctx context.Context, kind, dir string) error) error {
	if err := c.prepare(cmd); err != nil {
		return err
	}
	if c.output != "simple" && c.output != "markdown" {
		return usagef("-w %s: use simple or markdown", c.output)
	}
	consul, err := exec.LookPath(consul)
	if err != nil {
		return usagef("--consul: %w: pass the path of a consul binary (available from conda-forge, for example)", err)
	}
	c.binaries[kindConsul], c.binaries[kindMuster] = consul, c.muster
	if err := c.measureRounds(cmd, []string{kindConsul, kindMuster}, measure); err != nil {
		return err
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s; medians of %d rounds\n\n", heading, c.rounds)
	t := newTable(&b, c.output, "what", "figure", "Consul", "Muster", "Muster / Consul")
	for _, r := range c.results.rows(kindConsul) {
		t.row(r.Load, r.Figure+", "+r.Unit, figure(r.Other), figure(r.Muster), fmt.Sprintf("%.3f", r.Ratio))
	}
	t.end()
	_, err = io.WriteString(cmd.OutOrStdout(), b.String())
	return err
}

// A registryServer is a Consul or Muster server with a client for its registry API.
type registryServer struct {
	*serverProcess
	client *http.Client
	domain string // DNS suffix of service names
	lease  string // Muster only: lease of the preloaded instances
	// consulAPI is set if the client uses Consul's HTTP API, whether Consul or Muster's agent
	// serves it.
	consulAPI bool
}

// measure starts one server, takes each measurement once, and removes the server.
func (c *registryComparison) measure(ctx context.Context, kind, dir string) (err error) {
	transport := &http.Transport{MaxIdleConnsPerHost: c.watchers}
	defer transport.CloseIdleConnections()
	d := &registryServer{client: &http.Client{Transport: transport}, domain: ".svc.muster.internal"}
	if kind == kindMuster {
		d.serverProcess, err = newServer(kind, c.binaries[kind], dir, c.cores.server)
		if err == nil {
			d.args = append(d.args, "--enable-pprof")
		}
	} else {
		d.domain, d.consulAPI = ".service.consul", true
		d.serverProcess, err = newConsul(c.binaries[kind], dir, c.cores.server)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.remove()) }()
	d.ready = d.checkRegistry
	if kind == kindConsul {
		d.ready = d.checkLeader
	}
	if _, err := d.start(ctx); err != nil {
		return err
	}
	if err := d.register(ctx, "web", "a", 1); err != nil {
		return err
	}
	if err := d.awaitAnswer(ctx, "web"); err != nil {
		return err
	}
	for _, part := range []func(context.Context, *registryServer) error{c.measureHeap, c.measureDNS, c.measureFanOut, c.measureRegistration} {
		if err := part(ctx, d); err != nil {
			return err
		}
	}
	return nil
}

// newConsul prepares a single Consul server with its state on disk and the raft timing that
// HashiCorp recommends for production.
func newConsul(binary, dir string, core int) (*serverProcess, error) {
	addrs, err := freeAddrs(4)
	if err != nil {
		return nil, err
	}
	var ports [4]int
	for i, a := range addrs {
		ports[i] = int(netip.MustParseAddrPort(a).Port())
	}
	config, err := json.Marshal(map[string]any{
		"server": true, "bootstrap": true, "node_name": "bench", "bind_addr": "127.0.0.1", "client_addr": "127.0.0.1", "data_dir": filepath.Join(dir, "data"),
		"ports":       map[string]int{"http": ports[0], "dns": ports[1], "server": ports[2], "serf_lan": ports[3], "serf_wan": -1, "grpc": -1},
		"performance": map[string]int{"raft_multiplier": 1}, "limits": map[string]int{"http_max_conns_per_client": 100_000},
		"enable_debug": true, "disable_update_check": true, "log_level": "warn",
	})
	if err != nil {
		return nil, err
	}
	file := filepath.Join(dir, "consul.json")
	if err := os.WriteFile(file, config, 0o600); err != nil {
		return nil, err
	}
	return &serverProcess{kind: kindConsul, args: []string{binary, "agent", "-config-file", file}, addr: addrs[0], dns: addrs[1], dir: dir, core: core}, nil
}

// checkRegistry succeeds once a member serves the registry's routes, which is later than etcd's API.
func (d *registryServer) checkRegistry(ctx context.Context) error {
	_, err := d.do(ctx, http.MethodGet, "/v1/services", nil)
	return err
}

func (d *registryServer) checkLeader(ctx context.Context) error {
	leader, err := d.do(ctx, http.MethodGet, "/v1/status/leader", nil)
	if err == nil && len(leader) <= len(`""`) {
		err = errors.New("there is no leader yet")
	}
	return err
}

func (d *registryServer) do(ctx context.Context, method, path string, body any) ([]byte, error) {
	b, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	q, err := http.NewRequestWithContext(ctx, method, "http://"+d.addr+path, bytes.NewReader(b))
	if err != nil {
		return nil, err
	}
	r, err := d.client.Do(q)
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	answer, err := io.ReadAll(r.Body)
	if err == nil && r.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s %s: %s: %s", method, path, r.Status, bytes.TrimSpace(answer))
	}
	return answer, err
}

// register registers one instance, as a starting service would.
func (d *registryServer) register(ctx context.Context, svc, id string, port int) error {
	if d.consulAPI {
		_, err := d.do(ctx, http.MethodPut, "/v1/agent/service/register", map[string]any{
			"Name": svc, "ID": svc + "-" + id, "Address": "10.0.0.1", "Port": port, "Tags": []string{"v2"},
		})
		return err
	}
	_, err := d.do(ctx, http.MethodPut, "/v1/services/"+svc+"/instances/"+id, map[string]any{
		"endpoints": []any{map[string]any{"name": "http", "addr": "10.0.0.1", "port": port}}, "tags": []string{"v2"}, "ttl": 3600,
	})
	return err
}

// fill registers the nth of the instances that are loaded before measuring. It uses the request
// that an agent on the instance's host would send.
func (d *registryServer) fill(ctx context.Context, n int) error {
	const perService, perHost = 50, 50
	svc, id, host, port := fmt.Sprintf("svc-%d", n/perService), fmt.Sprintf("i-%d", n), n/perHost, 1+n%65535
	ip := fmt.Sprintf("10.1.%d.%d", host/250, 1+host%250)
	if d.consulAPI {
		_, err := d.do(ctx, http.MethodPut, "/v1/catalog/register", map[string]any{
			"Node": fmt.Sprintf("h-%d", host), "Address": ip,
			"Service": map[string]any{"Service": svc, "ID": id, "Address": ip, "Port": port, "Tags": []string{"v2"}},
		})
		return err
	}
	_, err := d.do(ctx, http.MethodPut, "/v1/services/"+svc+"/instances/"+id, map[string]any{
		"endpoints": []any{map[string]any{"name": "http", "addr": ip, "port": port}}, "tags": []string{"v2"}, "node": fmt.Sprintf("h-%d", host), "lease": d.lease,
	})
	return err
}

// measureHeap preloads the instances and measures the heap per instance.
func (c *registryComparison) measureHeap(ctx context.Context, d *registryServer) error {
	if d.kind == kindMuster {
		b, err := d.do(ctx, http.MethodPut, "/v1/services/first/instances/one", map[string]any{"endpoints": []any{map[string]any{"addr": "10.0.0.1", "port": 1}}, "ttl": 3600})
		var grant struct{ Lease string }
		if err = errors.Join(err, json.Unmarshal(b, &grant)); err != nil {
			return err
		}
		d.lease = grant.Lease
	}
	before, err := d.heap(ctx)
	if err != nil {
		return err
	}
	const atOnce = 32
	var next atomic.Int64
	var wg sync.WaitGroup
	errs := make([]error, atOnce)
	for k := range atOnce {
		wg.Go(func() {
			for n := next.Add(1) - 1; n < int64(c.instances) && errs[k] == nil; n = next.Add(1) - 1 {
				errs[k] = d.fill(ctx, int(n))
			}
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	if err := d.awaitAnswer(ctx, fmt.Sprintf("svc-%d", (c.instances-1)/50)); err != nil {
		return err
	}
	after, err := d.heap(ctx)
	if err != nil {
		return err
	}
	c.results.add(metric{name: "keep instances", what: "heap an instance", unit: "bytes"}, d.kind, (after-before)/float64(c.instances))
	return nil
}

// heap returns the server's heap size after a garbage collection.
func (d *registryServer) heap(ctx context.Context) (float64, error) {
	b, err := d.do(ctx, http.MethodGet, "/debug/pprof/heap?gc=1&debug=1", nil)
	if err != nil {
		return 0, err
	}
	_, rest, found := strings.Cut(string(b), "# HeapAlloc = ")
	if !found {
		return 0, errors.New("the heap profile has no HeapAlloc")
	}
	n, _, _ := strings.Cut(rest, "\n")
	return strconv.ParseFloat(n, 64)
}

// measureDNS measures the CPU time of a DNS query.
func (c *registryComparison) measureDNS(ctx context.Context, d *registryServer) error {
	res, err := c.loadDNS(ctx, d.serverProcess, "web"+d.domain, "A", c.queries)
	if err != nil {
		return err
	}
	c.results.add(metric{name: "ask DNS", what: "server CPU a question", unit: "µs"}, d.kind, res.ServerMicros)
	return nil
}

func (c *registryComparison) recordLatency(name, kind string, h *histogram.Histogram) {
	c.results.add(metric{name: name, what: "p50", unit: "ms"}, kind, bench.Millis(h.Quantile(0.5)))
	c.results.add(metric{name: name, what: "p99", unit: "ms"}, kind, bench.Millis(h.Quantile(0.99)))
}

// measureRegistration measures the time from registering an instance until DNS returns it.
func (c *registryComparison) measureRegistration(ctx context.Context, d *registryServer) error {
	var h histogram.Histogram
	for n := range c.registrations {
		svc := fmt.Sprintf("new-%d", n)
		began := time.Now()
		if err := d.register(ctx, svc, "one", 80); err != nil {
			return err
		}
		if err := d.awaitAnswer(ctx, svc); err != nil {
			return err
		}
		h.Add(time.Since(began))
	}
	c.recordLatency("register until DNS answers", d.kind, &h)
	return nil
}

// awaitAnswer queries DNS until the service has an address.
func (d *registryServer) awaitAnswer(ctx context.Context, svc string) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	client := dns.Client{Timeout: time.Second}
	for {
		m, _, err := client.ExchangeContext(ctx, new(dns.Msg).SetQuestion(svc+d.domain+".", dns.TypeA), d.dns)
		if err == nil && len(m.Answer) > 0 {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("no DNS answer for %s: %w", svc, errors.Join(err, ctx.Err()))
		}
	}
}

// An update is one change to the watched service. Watchers recognize it by the new port number.
type update struct {
	port  string
	began time.Time
	left  atomic.Int64
	all   chan struct{}
}

// measureFanOut measures how long a change to a service takes to reach each of its watchers.
func (c *registryComparison) measureFanOut(ctx context.Context, d *registryServer) error {
	if err := d.register(ctx, "watched", "one", 1000); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	var now atomic.Pointer[update]
	var mu sync.Mutex
	var h histogram.Histogram
	var ready sync.WaitGroup
	ready.Add(c.watchers)
	for range c.watchers {
		wg.Go(func() {
			var last *update
			first := true
			err := d.watch(ctx, "watched", func(text []byte) {
				if first {
					first = false
					ready.Done()
				}
				if n := now.Load(); n != last && bytes.Contains(bytes.ToLower(text), []byte(n.port)) {
					last = n
					mu.Lock()
					h.Add(time.Since(n.began))
					mu.Unlock()
					if n.left.Add(-1) == 0 {
						close(n.all)
					}
				}
			})
			if first {
				ready.Done()
			}
			cancel(err)
		})
	}
	ready.Wait()
	for k := range c.changes {
		port := 1001 + k
		n := &update{port: fmt.Sprintf(`"port":%d`, port), began: time.Now(), all: make(chan struct{})}
		n.left.Store(int64(c.watchers))
		now.Store(n)
		if err := d.register(ctx, "watched", "one", port); err != nil {
			return errors.Join(err, context.Cause(ctx))
		}
		select {
		case <-n.all:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	c.recordLatency(fmt.Sprintf("tell %d that follow a service", c.watchers), d.kind, &h)
	return nil
}

// watch calls onUpdate with the service's initial state and after each change, until ctx is done.
func (d *registryServer) watch(ctx context.Context, svc string, onUpdate func([]byte)) error {
	path := "/v1/services/" + svc
	for index := ""; ; {
		if d.consulAPI {
			path = "/v1/health/service/" + svc + "?wait=300s&index=" + index
		}
		q, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+d.addr+path, nil)
		if err != nil {
			return err
		}
		// Ask for a stream. Consul ignores this header and sends one response per request.
		q.Header.Set("Accept", "text/event-stream")
		r, err := d.client.Do(q)
		if err != nil {
			return err
		}
		if r.StatusCode != http.StatusOK {
			r.Body.Close()
			return fmt.Errorf("watch %s: %s", svc, r.Status)
		}
		lines := bufio.NewScanner(r.Body)
		lines.Buffer(nil, 1<<20)
		for lines.Scan() {
			if len(lines.Bytes()) > 0 {
				onUpdate(lines.Bytes())
			}
		}
		err = lines.Err()
		r.Body.Close()
		if err == nil && !d.consulAPI {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return err
		}
		index = r.Header.Get("X-Consul-Index")
	}
}
