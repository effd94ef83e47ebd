package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/freeport"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

const (
	memberCount = 3
	hostCount   = 4
	serviceName = "web"
	loopback    = "127.0.0.1"

	pollInterval = 50 * time.Millisecond
	// awaitTimeout limits a wait for the site. It exceeds a lease's TTL, because only on Linux do
	// members notice a dead host sooner.
	awaitTimeout = time.Minute
)

// A host runs an application, and an agent that registers it.
type host struct {
	name       string
	addr       string // of the application
	app, agent *process
	drained    bool // by the demo; only the acting goroutine uses it
}

// A site is everything that the demo runs. One goroutine may act on it while others observe it.
type site struct {
	dir       string
	processes []*process
	members   []*member
	hosts     []*host
	client    *client
	timeline  timeline

	store    *sdk.Client
	registry *catalog.Catalog
	leader   atomic.Pointer[member] // nil if there is none
}

// withSite calls use once all hosts of a new site get traffic, and then removes the site.
func withSite(ctx context.Context, use func(*site) error) (err error) {
	s := new(site)
	if s.dir, err = os.MkdirTemp("", "muster-demo-"); err != nil {
		return fmt.Errorf("%w: set TMPDIR to a writable directory", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(s.dir)) }()

	var addrs []string
	for range 2*memberCount + hostCount + 1 {
		addr, release, err := freeport.Reserve(loopback)
		if err != nil {
			return err
		}
		defer release()
		addrs = append(addrs, addr)
	}
	s.addMembers(addrs[:memberCount], addrs[memberCount:2*memberCount])
	s.addHosts(addrs[2*memberCount:][:hostCount])
	s.addClient(addrs[len(addrs)-1])

	defer func() {
		for _, p := range s.processes {
			p.kill()
		}
	}()
	return s.run(ctx, use)
}

func (s *site) addProcess(name string, args ...string) *process {
	p := &process{name: name, dir: s.dir, args: args}
	s.processes = append(s.processes, p)
	return p
}

func (s *site) addMembers(clientAddrs, peerAddrs []string) {
	var initial []string
	for i, addr := range peerAddrs {
		initial = append(initial, fmt.Sprintf("m%d=http://%s", i+1, addr))
	}

	for i, addr := range clientAddrs {
		name, clientURL, peerURL := fmt.Sprint("m", i+1), "http://"+addr, "http://"+peerAddrs[i]
		p := s.addProcess(name, "server", "--name", name, "--data-dir", filepath.Join(s.dir, name),
			"--listen-client-urls", clientURL, "--advertise-client-urls", clientURL,
			"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL,
			"--initial-cluster", strings.Join(initial, ","), "--dns-listen=")
		s.members = append(s.members, &member{process: p, addr: addr})
	}
}

func (s *site) addHosts(addrs []string) {
	for i, addr := range addrs {
		h := &host{name: fmt.Sprint("h", i+1), addr: addr}
		_, port, _ := strings.Cut(addr, ":")
		h.app = s.addProcess(h.name+"-application", "demo", "application", addr)
		h.agent = s.addAgent(h.name, "--service", serviceName+":"+port+"/health")
		s.hosts = append(s.hosts, h)
	}
}

func (s *site) addClient(dnsAddr string) {
	s.addAgent("client", "--dns-listen", dnsAddr, "--host-record=false")
	s.client = newClient(dnsAddr)
}

func (s *site) addAgent(node string, flags ...string) *process {
	common := []string{
		"agent", "--node-name", node, "--node-addr", loopback,
		"--data-dir", filepath.Join(s.dir, node), "--endpoints", strings.Join(s.endpoints(), ","),
	}
	return s.addProcess(node+"-agent", append(common, flags...)...)
}

func (s *site) endpoints() (addrs []string) {
	for _, m := range s.members {
		addrs = append(addrs, m.addr)
	}
	return addrs
}

// run starts the processes and their observers, and calls use.
func (s *site) run(ctx context.Context, use func(*site) error) (err error) {
	quiet := slog.New(slog.DiscardHandler)
	if s.store, err = sdk.Open(ctx, sdk.Config{Endpoints: s.endpoints(), Logger: quiet}); err != nil {
		return err
	}
	defer s.store.Close()

	var observers sync.WaitGroup
	defer observers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	observers.Go(func() {
		for range retry.Ticks(ctx, pollInterval) {
			s.leader.Store(s.findLeader(ctx))
		}
	})
	observers.Go(func() {
		for range retry.Ticks(ctx, pollInterval) {
			s.timeline.update()
		}
	})

	if err := s.start(ctx); err != nil {
		return err
	}
	if s.registry, err = catalog.Open(ctx, catalog.Config{Client: s.store, Logger: quiet}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.registry.Close()) }()

	registered := func() bool {
		return len(s.client.lookUp(ctx)) == hostCount && s.registry.Snapshot() != nil
	}
	if err := s.await(ctx, "the hosts to register", registered); err != nil {
		return err
	}
	observers.Go(func() { s.client.run(ctx) })
	if err := s.await(ctx, "the first request", s.healthy); err != nil {
		return err
	}
	return use(s)
}

// start starts all processes that are not running. Agents come last, because they would back off
// from a cluster without a leader, and would fail the check of an application that is still starting.
func (s *site) start(ctx context.Context) error {
	var err error
	for _, m := range s.members {
		err = errors.Join(err, m.start())
	}
	for _, h := range s.hosts {
		err = errors.Join(err, h.app.start())
	}
	if err != nil {
		return err
	}

	silent := func(h *host) bool { return !s.client.get(ctx, h.addr) }
	ready := func() bool { return s.leader.Load() != nil && !slices.ContainsFunc(s.hosts, silent) }
	if err := s.await(ctx, "a leader and the applications", ready); err != nil {
		return err
	}

	for _, p := range s.processes {
		err = errors.Join(err, p.start())
	}
	return err
}

// await waits until done returns true. It fails early if a process exits by itself.
func (s *site) await(ctx context.Context, what string, done func() bool) error {
	ctx, cancel := context.WithTimeoutCause(ctx, awaitTimeout, fmt.Errorf("waited %v for %s", awaitTimeout, what))
	defer cancel()

	for !done() {
		if !retry.Sleep(ctx, pollInterval) {
			return context.Cause(ctx)
		}
		for _, p := range s.processes {
			if err := p.failure(); err != nil {
				return cmp.Or(context.Cause(ctx), err) // Ctrl-C also reaches the children
			}
		}
	}
	return nil
}

// instance returns what the registry knows of a host's application, or nil.
func (s *site) instance(h *host) *catalog.InstanceView {
	if instances := s.registry.Snapshot().Node(h.name); len(instances) > 0 {
		return instances[0]
	}
	return nil
}
