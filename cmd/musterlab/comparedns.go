package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/miekg/dns"
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// A dnsComparison holds the flags of `musterlab compare-dns`.
type dnsComparison struct {
	comparison
	total int
}

// The servers, in the order of the table's columns.
const (
	coreDNSFile  = "CoreDNS, file"
	coreDNSCache = "CoreDNS, cache"
	musterDNS    = "Muster"
)

var dnsServers = []string{coreDNSFile, coreDNSCache, musterDNS}

// dnsTarget is the goal for Muster's CPU time per query, as a fraction of the CPU time that CoreDNS
// needs with its cache enabled.
const dnsTarget = 0.15

func compareDNSCommand() *cobra.Command {
	// One percent of the queries may fail, because UDP can lose packets.
	c := dnsComparison{binaries: map[string]string{}, results: measurements{}, mayFail: 0.01}
	var coredns string
	cmd := &cobra.Command{
		Use:   "compare-dns --coredns PATH",
		Short: "Send the same queries to CoreDNS and Muster and compare the medians",
		Long: `Send the same queries to CoreDNS and Muster and compare the medians.

The service has three instances. CoreDNS answers from a zone file, without and with its cache.
Each server runs alone on the first core. The load generator runs on the second.`,
		Example: "  make bench-dns\n  musterlab compare-dns --coredns bin/bench-coredns -w markdown",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := c.prepare(cmd); err != nil {
				return err
			}
			switch {
			case c.output != "simple" && c.output != "markdown":
				return usagef("-w %s: use simple or markdown", c.output)
			case c.rounds < 1 || c.total < 1:
				return usagef("--rounds %d and --total %d: use 1 or more", c.rounds, c.total)
			case coredns == "":
				return usagef("--coredns is required: pass the path of a CoreDNS binary, or run make bench-dns")
			}
			c.binaries[coreDNSFile], c.binaries[coreDNSCache], c.binaries[musterDNS] = coredns, coredns, c.muster
			return c.run(cmd)
		},
	}
	f := cmd.Flags()
	f.StringVar(&coredns, "coredns", "", "path of the CoreDNS binary, built from cmd/musterlab/corednsserver")
	c.addTo(f)
	f.IntVar(&c.total, "total", 500000, "number of queries of each type per round")
	f.StringVarP(&c.output, "write-out", "w", "simple", "output format: simple or markdown")
	return cmd
}

// medians returns the median cost of a question for each of dnsServers.
func (c *dnsComparison) medians(question, what string) (all [3]float64) {
	for i, kind := range dnsServers {
		all[i] = median(c.results[metric{name: question, what: what}].values[kind])
	}
	return all
}

// questions lists the queries to measure.
var questions = []struct{ name, qtype string }{
	{"web.svc.muster.internal", "A"},
	{"_http._tcp.web.svc.muster.internal", "SRV"},
	{"nope.svc.muster.internal", "A"},
}

func (c *dnsComparison) run(cmd *cobra.Command) error {
	if err := c.measureRounds(cmd, dnsServers, c.measure); err != nil {
		return err
	}
	var b strings.Builder
	fmt.Fprintf(&b, "server CPU per query in µs, in total and outside the kernel; medians of %d rounds\n\n", c.rounds)
	t := newTable(&b, c.output, "question", coreDNSFile, coreDNSCache, musterDNS, "Muster / cache", "target", "")
	for _, q := range questions {
		all, user := c.medians(q.name, "total"), c.medians(q.name, "outside the kernel")
		t.row(q.qtype+" "+q.name, figure(all[0]), figure(all[1]), figure(all[2]), fmt.Sprintf("%.3f", all[2]/all[1]), fmt.Sprintf("≤ %.2f", dnsTarget), verdict(all[2] <= dnsTarget*all[1]))
		t.row("… outside the kernel", figure(user[0]), figure(user[1]), figure(user[2]), fmt.Sprintf("%.3f", user[2]/user[1]), "", "")
	}
	t.end()
	_, err := cmd.OutOrStdout().Write([]byte(b.String()))
	return err
}

// measure starts one server, measures every query, and removes the server.
func (c *dnsComparison) measure(ctx context.Context, kind, dir string) (err error) {
	var s *serverProcess
	if kind == musterDNS {
		s, err = newServer(kindMuster, c.binaries[kind], dir, c.cores.server)
	} else {
		s, err = newCoreDNS(c.binaries[kind], dir, c.cores.server, kind == coreDNSCache)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.remove()) }()
	if _, err := s.start(ctx); err != nil {
		return err
	}
	if kind == musterDNS {
		if err := registerWeb(ctx, s.addr); err != nil {
			return err
		}
	}
	if err := s.awaitWeb(ctx); err != nil {
		return err
	}
	for _, q := range questions {
		res, err := c.loadDNS(ctx, s, q.name, q.qtype, c.total)
		if err != nil {
			return err
		}
		c.results.add(metric{name: q.name, what: "total"}, kind, res.ServerMicros)
		c.results.add(metric{name: q.name, what: "outside the kernel"}, kind, res.ServerMicros*(1-res.KernelShare))
	}
	return nil
}

// webInstances are the addresses of the queried service.
var webInstances = []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}

func registerWeb(ctx context.Context, endpoint string) (err error) {
	client, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{endpoint}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, client.Close()) }()
	var all []registry.Registration
	for i, ip := range webInstances {
		all = append(all, registry.Registration{Instance: registry.Instance{
			NS: registry.DefaultNamespace, Svc: "web", ID: fmt.Sprintf("web-%d", i),
			Endpoints: []registry.Endpoint{{Name: "http", Addr: ip, Port: 80}},
		}})
	}
	return registry.New(registry.Config{Store: client}).Register(ctx, 0, all...)
}

// newCoreDNS prepares a CoreDNS server with a zone file that holds the same records as Muster.
func newCoreDNS(binary, dir string, core int, cached bool) (*serverProcess, error) {
	path, err := exec.LookPath(binary)
	if err != nil {
		return nil, usagef("--coredns: %w", err)
	}
	if path, err = filepath.Abs(path); err != nil {
		return nil, err
	}
	addrs, err := freeAddrs(1)
	if err != nil {
		return nil, err
	}
	var zone strings.Builder
	zone.WriteString("@ 5 IN SOA ns.dns hostmaster 1 7200 1800 86400 5\n@ 5 IN NS ns.dns\nns.dns 5 IN A 127.0.0.1\n")
	for i, ip := range webInstances {
		fmt.Fprintf(&zone, "web.svc 5 IN A %s\n_http._tcp.web.svc 5 IN SRV 10 100 80 web-%d.web.default.svc\nweb-%d.web.default.svc 5 IN A %s\n", ip, i, i, ip)
	}
	cache := ""
	if cached {
		cache = "  cache 3600\n"
	}
	port := netip.MustParseAddrPort(addrs[0]).Port()
	for name, text := range map[string]string{
		"zone":     zone.String(),
		"Corefile": fmt.Sprintf("muster.internal:%d {\n  bind 127.0.0.1\n%s  file %s\n}\n", port, cache, filepath.Join(dir, "zone")),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return nil, err
		}
	}
	s := &serverProcess{kind: "coredns", args: []string{path, "-conf", filepath.Join(dir, "Corefile")}, dns: addrs[0], dir: dir, core: core}
	s.ready = func(ctx context.Context) error {
		_, err := s.countWeb(ctx)
		return err
	}
	return s, nil
}

// countWeb returns the number of addresses that DNS reports for the service.
func (s *serverProcess) countWeb(ctx context.Context) (int, error) {
	client := dns.Client{Timeout: time.Second}
	m, _, err := client.ExchangeContext(ctx, new(dns.Msg).SetQuestion("web.svc.muster.internal.", dns.TypeA), s.dns)
	if err != nil {
		return 0, err
	}
	return len(m.Answer), nil
}

func (s *serverProcess) awaitWeb(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		if n, err := s.countWeb(ctx); err == nil && n == len(webInstances) {
			return nil
		}
		if !retry.Sleep(ctx, 10*time.Millisecond) {
			return fmt.Errorf("%s does not resolve the service: %w", s.kind, ctx.Err())
		}
	}
}
