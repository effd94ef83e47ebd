package chaos

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// This file tests the registry while faults are injected into members and agents. Instances of a
// healthy agent must stay in DNS. Instances of a dead agent must leave DNS within two seconds of
// lease expiry, unless the cluster keeps them as suspect because many expired at once. Every
// catalog (an in-memory copy of the registry) must catch up with the store.

const (
	agentTTL     = 5 * time.Second
	suspectTime  = 5 * time.Second
	mayStay      = agentTTL + 2*time.Second
	registryTime = 8 * time.Second // default duration of the faults
)

// An agent is a registrar with one instance of each service.
type agent struct {
	name, config string
	daemon       *testcluster.Daemon

	mu struct {
		sync.Mutex
		well  bool      // all catalogs have seen the agent's instances since it started
		dead  time.Time // when the agent was killed; zero while it runs
		turn  int       // incremented whenever the process or its state changes
		lease int64     // lease of the agent's previous process
	}
}

// state is the expected state of an agent's instances.
type state struct {
	well bool
	dead time.Time
	turn int
}

func (a *agent) state() state {
	a.mu.Lock()
	defer a.mu.Unlock()
	return state{a.mu.well, a.mu.dead, a.mu.turn}
}

func (a *agent) instance(k int) registry.Ref {
	return registry.Ref{
		NS: registry.DefaultNamespace, Svc: fmt.Sprintf("svc-%d", k), ID: fmt.Sprintf("%s-%d", a.name, k),
	}
}

type registryRun struct {
	*cluster
	agents   []*agent
	services int
	dns      []string
	copies   []*catalog.Catalog // one catalog for each member, and one for the whole cluster
	// When the faults on members ended, in Unix nanoseconds; 0 while they continue.
	calm  atomic.Int64
	asked atomic.Int64
}

func TestRegistryUnderFaults(t *testing.T) {
	slot.Parallel(t)
	agents, services, lasts := 6, 10, registryTime
	if *registryFlag > 0 {
		agents, services, lasts = 20, 100, *registryFlag
	}
	plan := seed()
	t.Logf("seed %d", plan)
	r := &registryRun{services: services}
	hosts := loopback(3)
	for i := range hosts {
		r.dns = append(r.dns, testcluster.FreeAddr(t))
		hosts[i].args = []string{"--dns-listen=" + r.dns[i], "--suspect-time=" + suspectTime.String()}
	}
	r.cluster = startCluster(t, hosts)
	for i := range len(r.members) + 1 {
		endpoints := r.endpoints()
		if i < len(r.members) {
			endpoints = endpoints[i : i+1]
		}
		client, err := sdk.Open(r.ctx, sdk.Config{Endpoints: endpoints})
		if err != nil {
			t.Fatal(err)
		}
		r.trackClient(client)
		c, err := catalog.Open(r.ctx, catalog.Config{Client: client, PingInterval: time.Second, MaxBackoff: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		r.copies = append(r.copies, c)
		t.Cleanup(func() { _ = c.Close() })
	}
	for i := range agents {
		r.agents = append(r.agents, r.newAgent(fmt.Sprintf("a%d", i)))
		r.start(r.agents[i])
	}
	r.settle()

	var askers sync.WaitGroup
	stop := make(chan struct{})
	for i := range 2 {
		askers.Go(func() { r.queryDNS(rand.New(rand.NewPCG(plan, uint64(i))), stop) })
	}
	defer func() {
		close(stop)
		askers.Wait()
	}()
	faults := r.storm(rand.New(rand.NewPCG(plan, 99)), lasts)
	r.awaitReady(r.members...)
	r.settle()
	r.compare()
	r.loseHalf()
	r.settle()
	r.compare()
	t.Logf("%d instances, %d faults, %d questions", agents*services, faults, r.asked.Load())
}

func (r *registryRun) newAgent(name string) *agent {
	a := &agent{name: name, config: filepath.Join(r.home, name+".yaml"), daemon: testcluster.NewDaemon(name)}
	a.daemon.Attach(r.t)
	var b strings.Builder
	fmt.Fprintf(&b, "store:\n  endpoints: [\"%s\"]\nnode: {name: %s, addr: 10.0.0.%d}\nlease: {ttl: %v}\nservices:\n", strings.Join(r.endpoints(), `", "`), name, 1+len(r.agents), agentTTL)
	for k := range r.services {
		i := a.instance(k)
		fmt.Fprintf(&b, "  - {name: %s, id: %s, ports: {http: 8080}}\n", i.Svc, i.ID)
	}
	if err := os.WriteFile(a.config, []byte(b.String()), 0o600); err != nil {
		r.t.Fatal(err)
	}
	return a
}

func (r *registryRun) start(a *agent) {
	if err := a.daemon.Exec(muster, "registrar", "--config="+a.config); err != nil {
		r.t.Fatal(err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.dead = time.Time{}
	a.mu.turn++
}

func (r *registryRun) kill(a *agent) {
	lease := int64(0)
	ref := a.instance(0)
	if i := r.copies[len(r.copies)-1].Snapshot().Instance(ref.NS, ref.Svc, ref.ID); i != nil {
		lease = i.Lease
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.well = false
	a.mu.turn++
	a.daemon.Kill()
	a.mu.dead, a.mu.lease = time.Now(), lease
}

// settle waits until every catalog has the current instances of all running agents.
func (r *registryRun) settle() {
	r.t.Helper()
	for _, a := range r.agents {
		if a.state().dead.IsZero() {
			r.await("everybody knows "+a.name, func() error { return r.known(a) })
			a.mu.Lock()
			if !a.mu.well {
				a.mu.well = true
				a.mu.turn++
			}
			a.mu.Unlock()
		}
	}
}

func (r *registryRun) known(a *agent) error {
	a.mu.Lock()
	before := a.mu.lease
	a.mu.Unlock()
	var rev int64
	for n, c := range r.copies {
		snap := c.Snapshot()
		if snap == nil {
			return fmt.Errorf("copy %d has nothing", n)
		}
		for k := range r.services {
			ref := a.instance(k)
			i := snap.Instance(ref.NS, ref.Svc, ref.ID)
			if i == nil || i.Status != registry.StatusPassing || i.Lease == before {
				return fmt.Errorf("copy %d has %s as %+v", n, ref, i)
			}
			rev = max(rev, i.Rev)
		}
	}
	return r.dnsHasReached(rev)
}

// dnsHasReached checks the revisions of the members' own catalogs, which may lag behind r.copies.
func (r *registryRun) dnsHasReached(rev int64) error {
	for _, server := range r.dns {
		reply, err := dns.Exchange(new(dns.Msg).SetQuestion("muster.internal.", dns.TypeSOA), server)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(reply.Answer, func(record dns.RR) bool {
			soa, ok := record.(*dns.SOA)
			return ok && int64(soa.Serial) >= rev
		}) {
			return fmt.Errorf("DNS at %s has not reached revision %d: %v", server, rev, reply)
		}
	}
	return nil
}

// queryDNS looks up instances in DNS until stop is closed.
func (r *registryRun) queryDNS(rng *rand.Rand, stop chan struct{}) {
	client := dns.Client{Timeout: 500 * time.Millisecond}
	for {
		select {
		case <-stop:
			return
		case <-time.After(2 * time.Millisecond):
		}
		a := r.agents[rng.IntN(len(r.agents))]
		ref, server := a.instance(rng.IntN(r.services)), r.dns[rng.IntN(len(r.dns))]
		before, calm := a.state(), r.calm.Load()
		name := fmt.Sprintf("%s.%s.%s.svc.muster.internal.", ref.ID, ref.Svc, ref.NS)
		began := time.Now()
		answer, _, err := client.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), server)
		if err != nil || answer.Rcode != dns.RcodeSuccess && answer.Rcode != dns.RcodeNameError || a.state() != before {
			continue // the member is down, or the agent's state has changed
		}
		r.asked.Add(1)
		there := len(answer.Answer) > 0
		if before.well && !there {
			r.fail("%s, whose agent is healthy, is missing from DNS at %s: %v", ref, server, answer)
			return
		}
		// Do not check the expiry time during member faults, because each new leader restarts the
		// lease TTLs.
		if before.dead.IsZero() || !there || calm == 0 || r.calm.Load() != calm {
			continue
		}
		since := max(before.dead.UnixNano(), calm)
		if stays := began.Sub(time.Unix(0, since)); stays > mayStay && !r.suspect(ref) {
			r.fail("%s is in DNS at %s %v after its agent was killed, and isn't suspect", ref, server, stays)
			return
		}
	}
}

func (r *registryRun) suspect(ref registry.Ref) bool {
	for _, c := range r.copies {
		if i := c.Snapshot().Instance(ref.NS, ref.Svc, ref.ID); i != nil && i.Suspect {
			return true
		}
	}
	return false
}

// storm injects faults into members and agents, and returns the number of faults injected.
func (r *registryRun) storm(rng *rand.Rand, lasts time.Duration) (faults int) {
	upTo := func(d time.Duration) time.Duration { return time.Duration(rng.Int64N(int64(d))) }
	for began := time.Now(); time.Since(began) < lasts; faults++ {
		m, a := r.members[rng.IntN(len(r.members))], r.agents[rng.IntN(len(r.agents))]
		switch rng.IntN(6) {
		case 0:
			m.kill()
		case 1:
			for _, m := range r.members {
				m.kill()
			}
		case 2:
			m.Signal(r.t, syscall.SIGSTOP)
			r.pause(upTo(3 * time.Second))
			m.Signal(r.t, syscall.SIGCONT)
		case 3: // pause the agent, too briefly for its lease to expire
			a.daemon.Pause(r.t)
			r.pause(upTo(agentTTL / 4))
			a.daemon.Resume(r.t)
		case 4: // the agent returns before its lease expires
			r.kill(a)
			r.pause(upTo(agentTTL / 2))
			r.start(a)
		default: // the agent returns after its instances have expired
			r.awaitReady(r.members...)
			r.leader()
			r.calm.Store(time.Now().UnixNano())
			r.kill(a)
			r.pause(mayStay + upTo(2*time.Second))
			r.calm.Store(0)
			r.start(a)
		}
		r.pause(upTo(time.Second))
		if rng.IntN(3) == 0 {
			r.awaitReady(r.members...)
			r.settle()
		}
	}
	return faults
}

// loseHalf kills half of the agents at once. Their instances must stay in the registry for a while,
// marked as suspect.
func (r *registryRun) loseHalf() {
	half := r.agents[:len(r.agents)/2]
	for _, a := range half {
		r.kill(a)
	}
	killed := time.Now()
	each := func(is func(*catalog.InstanceView) bool) func() error {
		return func() error {
			for n, c := range r.copies {
				for _, a := range half {
					for k := range r.services {
						ref := a.instance(k)
						if i := c.Snapshot().Instance(ref.NS, ref.Svc, ref.ID); !is(i) {
							return fmt.Errorf("copy %d has %s as %+v", n, ref, i)
						}
					}
				}
			}
			return nil
		}
	}
	r.await("half of the instances are suspect", each(func(i *catalog.InstanceView) bool {
		if i == nil {
			r.fail("instances were removed instead of marked suspect when half of the agents died")
		}
		return i != nil && i.Status == registry.StatusSuspect
	}))
	r.await("the suspect instances are removed", each(func(i *catalog.InstanceView) bool { return i == nil }))
	if took := time.Since(killed); took < suspectTime {
		r.fail("the suspect instances were removed after %v, want them kept for %v", took, suspectTime)
	}
	for _, a := range half {
		r.start(a)
	}
}

// compare waits until all catalogs match the store.
func (r *registryRun) compare() {
	r.t.Helper()
	r.await("all copies are equal", func() error {
		client, ok := r.clients.all[len(r.clients.all)-1].(*sdk.Client)
		if !ok {
			return errors.New("the last client isn't the SDK's")
		}
		records, rev, err := registry.New(registry.Config{Store: client}).List(r.ctx, "", "")
		if err != nil {
			return err
		}
		want := show(catalog.FromRecords(rev, records))
		for n, c := range r.copies {
			if got := show(c.Snapshot()); got != want {
				return fmt.Errorf("copy %d differs from the store", n)
			}
		}
		return nil
	})
}

func show(s *catalog.Snapshot) string {
	var b strings.Builder
	for v := range s.Services("") {
		for _, i := range v.Instances {
			fmt.Fprintf(&b, "%s %v %v %x %s\n", i.Instance.Ref(), i.Status, i.Serving, i.Lease, i.Instance.Encode())
		}
	}
	return b.String()
}
