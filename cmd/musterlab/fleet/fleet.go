package fleet

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"net/rpc"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/base/freeport"
	"github.com/musterhq/muster/internal/testutil/cgroup"
	"github.com/musterhq/muster/internal/testutil/cluster"
)

// A fleet is a cluster and its hosts. Hosts are numbered: the real agents come first.
type fleet struct {
	*options
	name     string
	dir      string // on disk
	lightDir string // in memory

	members *members // nil for Consul
	servers []*child
	http    *http.Client
	// write registers or changes instances that no agent maintains.
	write func(context.Context, truth) error
	// credentials returns the flags with which a host authenticates.
	credentials func(name string) []string
	// token is the file with the hosts' enrollment token. Hosts from the number firstWire are wire hosts.
	token     string
	firstWire int

	group    *cgroup.Group    // of the servers, or nil
	memories []*cgroup.Memory // one for each server, or nil

	real   []*realAgent
	probes []*realAgent // real agents without instances, which are measured separately
	shards []*shard
	hosts  int   // the number of real agents and simulated hosts ever started
	light  []int // the simulated hosts that are running
	truth  truth
	// changeable lists the ordinary instances that the workload changes.
	changeable []instance
	random     *rand.Rand

	mu      sync.Mutex
	closers []func()
}

// A shard is a generator process.
type shard struct {
	*child
	client *rpc.Client
}

func (s *shard) call(ctx context.Context, method string, args, reply any) error {
	select {
	case call := <-s.client.Go("generator."+method, args, reply, nil).Done:
		if call.Error != nil {
			return fmt.Errorf("%s: %w", s.name, errors.Join(call.Error, s.alive()))
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func newFleet(o *options, name string) (*fleet, error) {
	f := &fleet{options: o, name: name, dir: filepath.Join(o.dir, name), lightDir: filepath.Join(o.lightDir, name), truth: truth{}, firstWire: math.MaxInt, random: rand.New(rand.NewPCG(1, 2))}
	return f, errors.Join(os.MkdirAll(f.dir, 0o700), os.MkdirAll(f.lightDir, 0o700))
}

func (f *fleet) onClose(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closers = append(f.closers, do)
}

// close kills the fleet's processes.
func (f *fleet) close() {
	for _, do := range slices.Backward(f.closers) {
		do()
	}
	f.closers = nil
	_ = os.RemoveAll(f.lightDir) // it is removed again at the end
}

func (f *fleet) newChild(name string, args ...string) *child {
	c := &child{name: name, dir: f.dir, args: args, cores: f.coresOfHosts}
	f.onClose(func() { c.stop(syscall.SIGKILL) })
	return c
}

// reserve returns free loopback addresses.
func (f *fleet) reserve(n int) (addrs []string, err error) {
	for range n {
		addr, release, err := freeport.Reserve(cluster.Loopback)
		if err != nil {
			return nil, err
		}
		f.onClose(release)
		addrs = append(addrs, addr)
	}
	return addrs, nil
}

// startEnrolling starts the members, and lets hosts enroll.
func (f *fleet) startEnrolling(ctx context.Context, hosts int) (err error) {
	if err := f.startMembers(ctx); err != nil {
		return err
	}
	f.token, err = f.members.token(ctx, "agents", "--for=agent", "--uses="+strconv.Itoa(hosts+100))
	f.credentials = func(string) []string { return []string{"--enroll-file=" + f.token} }
	return err
}

// agentFlags returns the flags that real agents and light clients have in common.
func (f *fleet) agentFlags(name, addr, dir, follow string) []string {
	flags := append(f.credentials(name), "--data-dir="+filepath.Join(dir, name), "--node-name="+name, "--node-addr="+addr, "--log-level=warn")
	if follow != followAll {
		flags = append(flags, "--follow="+follow)
	}
	return flags
}

func (f *fleet) newAgent(name, addr, follow string, used []service) (*realAgent, error) {
	addrs, err := f.reserve(1)
	if err != nil {
		return nil, err
	}
	args := slices.Concat([]string{f.muster, "agent", "--dns-listen=" + addrs[0]}, f.agentFlags(name, addr, f.dir, follow))
	return &realAgent{child: f.newChild(name, args...), dataDir: filepath.Join(f.dir, name), dnsAddr: addrs[0], used: used}, nil
}

// addReal starts the real agents. The function adjust, if not nil, may change each of them first.
func (f *fleet) addReal(ctx context.Context, adjust func(*realAgent) error) error {
	for host := range f.agents {
		a, err := f.newAgent(hostName(host), hostAddr(host), f.follow, servicesUsedBy(host, baselineHosts))
		if err == nil && adjust != nil {
			err = adjust(a)
		}
		if err != nil {
			return err
		}
		a.args = append(a.args, serviceFlags(host, f.checks)...)
		f.real = append(f.real, a)
	}
	f.addHosts(f.agents)
	return each(ctx, f.real, 8, func(a *realAgent) error { return a.launch(ctx) })
}

// addHosts records the instances of the hosts up to size in the truth, and returns them.
func (f *fleet) addHosts(size int) []instance {
	added := instancesOf(f.hosts, size)
	for _, i := range added {
		f.truth[i] = 0
	}
	f.hosts = size
	return added
}

// addProbe starts a real agent whose downloads are counted. If it is profiled, it runs in a copy of
// this program, because the muster binary's agent serves no profiles.
func (f *fleet) addProbe(ctx context.Context, follow string, profiled bool) (*realAgent, error) {
	name := "agent-" + follow
	if profiled {
		name = "profiled-" + name
	}
	a, err := f.newAgent(name, fmt.Sprint("10.3.0.", 1+len(f.probes)), follow, servicesUsedBy(0, baselineHosts))
	if err != nil {
		return nil, err
	}
	var relays []string
	for _, m := range f.members.list {
		addr, err := f.relay(ctx, m.addr, &a.downloaded)
		if err != nil {
			return nil, err
		}
		relays = append(relays, "https://"+addr)
	}
	a.args = append(a.args, "--endpoints="+strings.Join(relays, ","))
	if profiled {
		if err := f.runInCopy(a.child, roleAgent, a.args[2:]...); err != nil {
			return nil, err
		}
	}
	f.probes = append(f.probes, a)
	return a, a.launch(ctx)
}

// runInCopy makes a child run a role of this program, and serve profiles.
func (f *fleet) runInCopy(c *child, role string, args ...string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	addrs, err := f.reserve(1)
	if err != nil {
		return err
	}
	c.args, c.pprof = append([]string{self}, args...), "http://"+addrs[0]
	c.env = append(c.env, roleVariable+"="+role, pprofVariable+"="+addrs[0])
	return nil
}

// addExternal registers instances that no agent maintains.
func (f *fleet) addExternal(ctx context.Context, instances []instance) error {
	added := truth{}
	for _, i := range instances {
		added[i], f.truth[i] = 0, 0
	}
	return f.write(ctx, added)
}

func (f *fleet) addShard(ctx context.Context) error {
	s := &shard{child: f.newChild(fmt.Sprint("generator-", len(f.shards)))}
	// One thread is enough, and several would spin on the cores that the members need.
	s.env = []string{"GOMAXPROCS=1", fmt.Sprint("GOGC=", generatorGCPercent)}
	if err := f.runInCopy(s.child, roleGenerator); err != nil {
		return err
	}
	// Real hosts have their own processors, so they cannot take CPU time away from the members.
	if f.serverCores == 0 {
		s.args = append([]string{"nice", "-n", "10"}, s.args...)
	}
	path := filepath.Join(f.lightDir, s.name)
	l, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	if err != nil {
		return err
	}
	defer l.Close()
	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err != nil {
		return err
	}
	s.client = rpc.NewClient(conn)
	f.onClose(func() { _ = s.client.Close() })
	far, err := l.Accept()
	if err != nil {
		return err
	}
	defer far.Close()
	file, err := far.(*net.UnixConn).File()
	if err != nil {
		return err
	}
	defer file.Close()
	s.files, f.shards = []*os.File{file}, append(f.shards, s)
	return s.start()
}

// wireShardSize is the number of wire hosts in a generator.
const wireShardSize = 2500

func (f *fleet) shardIndex(host int) int {
	if host < f.firstWire {
		return host / f.shardSize
	}
	return (f.firstWire+f.shardSize-1)/f.shardSize + (host-f.firstWire)/wireShardSize
}

func (f *fleet) shardOf(host int) *shard { return f.shards[f.shardIndex(host)] }

// addLight starts simulated hosts until the fleet has the given size. They ask for their services only
// once all have registered, which spares the machine a delivery for each instance and follower.
func (f *fleet) addLight(ctx context.Context, size, atOnce int) error {
	hosts := span(f.hosts, size)
	if err := f.startLight(ctx, size, atOnce, func(int) []service { return nil }); err != nil {
		return err
	}
	return f.forLight(ctx, "subscribed", hosts, atOnce, "Follow", func(host int) any {
		return hostSpec{Host: host, Used: servicesUsedBy(host, size), Wait: startTimeout}
	})
}

// startLight is like addLight, but each client asks for the services that used returns as it starts.
func (f *fleet) startLight(ctx context.Context, size, atOnce int, used func(host int) []service) error {
	for len(f.shards) <= f.shardIndex(size-1) {
		if err := f.addShard(ctx); err != nil {
			return err
		}
	}
	if err := f.pauseGC(ctx, 0); err != nil {
		return err
	}
	hosts := span(f.hosts, size)
	f.light, f.changeable = append(f.light, hosts...), append(f.changeable, f.addHosts(size)...)
	spec := func(host int) any {
		spec := hostSpec{Host: host, Checks: f.checks, Used: used(host), Wait: startTimeout}
		if host < f.firstWire {
			spec.Args = f.agentFlags(hostName(host), hostAddr(host), f.lightDir, f.follow)
		} else {
			spec.Token = f.token
		}
		return spec
	}
	if err := f.forLight(ctx, "enrolled", hosts, atOnce, "Add", spec); err != nil {
		return err
	}
	return f.forLight(ctx, "started", hosts, atOnce, "Start", func(host int) any { return host })
}

// patientStart is the time that a start may take before the next one is delayed.
const patientStart = 500 * time.Millisecond

// forLight calls a method such as Start for simulated hosts, and prints its progress. Except for
// Restart, which is meant as a storm, it slows down while the members are slow.
func (f *fleet) forLight(ctx context.Context, verb string, hosts []int, atOnce int, method string, args func(host int) any) error {
	var done atomic.Int64
	progress, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for sleep(progress, 10*time.Second) == nil {
			f.report.note("%s %d of %d simulated hosts", verb, done.Load(), len(hosts))
		}
	}()
	// Spread the work over the generators, as each has only one thread.
	hosts = slices.Clone(hosts)
	rand.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	return each(ctx, hosts, atOnce, func(host int) error {
		ready, began := false, time.Now()
		if err := f.shardOf(host).call(ctx, method, args(host), &ready); err != nil {
			return err
		}
		if !ready {
			return fmt.Errorf("%s is not ready after %v: see %s", hostName(host), startTimeout, f.shardOf(host).logFile())
		}
		done.Add(1)
		if method == "Restart" {
			return nil
		}
		return sleep(ctx, 2*(time.Since(began)-patientStart))
	})
}

// countOnShards calls a method of all generators, and adds the results.
func (f *fleet) countOnShards(ctx context.Context, method string) (int, error) {
	var sum atomic.Int64
	err := each(ctx, f.shards, 2, func(s *shard) error {
		var n int
		err := s.call(ctx, method, none{}, &n)
		if err == nil {
			sum.Add(int64(n))
		}
		return err
	})
	return int(sum.Load()), err
}

func (f *fleet) tellShards(ctx context.Context, method string, args any) error {
	return each(ctx, f.shards, 2, func(s *shard) error { return s.call(ctx, method, args, &none{}) })
}

// pauseGC lets the generators accumulate the given number of bytes of garbage, together.
func (f *fleet) pauseGC(ctx context.Context, garbage int64) error {
	return f.tellShards(ctx, "Pause", garbage/int64(max(len(f.shards), 1)))
}

// awaitTruth waits until all hosts answer as the truth says. It returns the number of hosts that
// still do not when the timeout has passed.
func (f *fleet) awaitTruth(ctx context.Context, timeout time.Duration) (wrong int, err error) {
	want := f.truth.digests()
	if err := f.tellShards(ctx, "Expect", expectation{want}); err != nil {
		return 0, err
	}
	agents := slices.Concat(f.real, f.probes)
	for deadline := time.Now().Add(timeout); ; {
		if wrong, err = f.countOnShards(ctx, "Compare"); err != nil {
			return 0, err
		}
		agents = slices.DeleteFunc(agents, func(a *realAgent) bool { return a.matches(ctx, f.truth, want) })
		if wrong += len(agents); wrong == 0 || time.Now().After(deadline) {
			return wrong, nil
		}
		if err := sleep(ctx, 250*time.Millisecond); err != nil {
			return 0, err
		}
	}
}

// settle is like awaitTruth, but returns an error if a host stays wrong.
func (f *fleet) settle(ctx context.Context) error {
	wrong, err := f.awaitTruth(ctx, 2*f.patience)
	if err == nil && wrong > 0 {
		return fmt.Errorf("%d hosts do not answer with the registered instances after %v", wrong, 2*f.patience)
	}
	return err
}
