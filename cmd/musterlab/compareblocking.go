package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/load/process"
)

func compareBlockingCommand() *cobra.Command {
	c := registryComparison{binaries: map[string]string{}, results: measurements{}}
	var consul string
	cmd := &cobra.Command{
		Use:   "compare-blocking --consul PATH",
		Short: "Compare blocking queries on Consul and on the agent's Consul port",
		Long: `Compare blocking queries on Consul and on the agent's Consul port. Many clients wait on /v1/health/service while one instance changes.

Both sides get the same requests and one core. Consul is a single server that answers the clients itself. Muster is a member and an agent,
and the CPU time of both is counted.`,
		Example: "  musterlab compare-blocking --consul $(command -v consul)",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if min(c.rounds, c.instances, c.watchers, c.changes) < 1 {
				return usagef("--rounds, --instances, --watchers and --changes must be at least 1")
			}
			return c.run(cmd, consul, fmt.Sprintf("a service of %d instances", c.instances), c.measureBlocking)
		},
	}
	f := cmd.Flags()
	f.StringVar(&consul, "consul", "", "path of the consul binary")
	c.addTo(f)
	f.IntVar(&c.instances, "instances", 10, "number of instances of the service")
	f.IntVar(&c.watchers, "watchers", 1000, "number of concurrent blocking queries")
	f.IntVar(&c.changes, "changes", 10, "number of changes to the service")
	f.StringVarP(&c.output, "write-out", "w", "simple", "output format: simple or markdown")
	return cmd
}

// consulServers prepares the processes that run Consul or Muster, depending on kind. The last
// process serves Consul's API.
func (c *registryComparison) consulServers(kind, dir string) ([]*serverProcess, error) {
	if kind == kindConsul {
		server, err := newConsul(c.binaries[kind], dir, c.cores.server)
		return []*serverProcess{server}, err
	}
	member, err := newServer(kind, c.binaries[kind], filepath.Join(dir, "member"), c.cores.server)
	if err != nil {
		return nil, err
	}
	addrs, err := freeAddrs(1)
	if err != nil {
		return nil, err
	}
	return []*serverProcess{member, {kind: kind, addr: addrs[0], dir: dir, core: c.cores.server, args: []string{
		c.binaries[kind], "agent", "--endpoints", member.addr, "--data-dir", filepath.Join(dir, "agent"), "--node-name", "bench", "--consul-listen", addrs[0],
	}}}, nil
}

func (c *registryComparison) measureBlocking(ctx context.Context, kind, dir string) (err error) {
	servers, err := c.consulServers(kind, dir)
	if err != nil {
		return err
	}
	// Compression is disabled because Consul and Muster start compressing responses at different
	// sizes.
	transport := &http.Transport{MaxIdleConnsPerHost: c.watchers + 1, DisableCompression: true}
	defer transport.CloseIdleConnections()
	d := &registryServer{serverProcess: servers[len(servers)-1], client: &http.Client{Transport: transport}, consulAPI: true}
	d.ready = d.checkLeader
	for _, s := range servers {
		defer func() { err = errors.Join(err, s.stop(syscall.SIGKILL)) }()
		if _, err := s.start(ctx); err != nil {
			return err
		}
	}
	for i := range c.instances - 1 {
		if err := d.register(ctx, "watched", fmt.Sprint(i), 80); err != nil {
			return err
		}
	}
	before, err := processorTime(servers)
	if err != nil {
		return err
	}
	if err := c.measureFanOut(ctx, d); err != nil {
		return err
	}
	after, err := processorTime(servers)
	answers := c.watchers * (c.changes + 1)
	c.results.add(metric{name: "one answer", what: "processor time", unit: "µs"}, kind, float64((after-before).Microseconds())/float64(answers))
	return err
}

func processorTime(servers []*serverProcess) (sum time.Duration, err error) {
	for _, s := range servers {
		used, failed := process.CPU(s.pid())
		sum, err = sum+used, errors.Join(err, failed)
	}
	return sum, err
}
