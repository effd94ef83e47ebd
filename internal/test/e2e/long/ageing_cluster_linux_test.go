package long

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cgroup"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk"
)

const (
	// smallMemory is the least memory that the sizing guide recommends.
	smallMemory = 512 << 20
	// ageingTimeout allows for the restart of all members with a full store, on a busy machine.
	ageingTimeout = 90 * time.Second
)

// A smallCluster is the production fixture with default settings, whose members have had
// smallMemory each since its creation.
type smallCluster struct {
	*cluster.Production
	t        *testing.T
	client   *sdk.Client
	direct   map[string]*sdk.Client // each uses only the member of that name
	memories map[string]*cgroup.Memory

	expectedKills map[string]int64
}

// withSmallCluster is like [cluster.WithProductionOf].
func withSmallCluster(t *testing.T, binary string, test func(*smallCluster)) {
	cluster.WithNetwork(t, binary, func(p *cluster.Production) {
		c := &smallCluster{Production: p, t: t, direct: map[string]*sdk.Client{}, memories: map[string]*cgroup.Memory{}}
		c.expectedKills = map[string]int64{}
		c.runPhase("creation", func() { p.Create(c.limitMember) })

		c.client = c.openClient(p.Config())
		for _, m := range p.Members() {
			cfg := p.Config()
			cfg.Endpoints = []string{m.URL()}
			c.direct[m.Name] = c.openClient(cfg)
		}

		test(c)
	})
}

func (c *smallCluster) limitMember(name string) (prefix []string) {
	memory := harness.Must[*cgroup.Memory](c.t)(cgroup.NewMemory(c.t.Context(), smallMemory))
	c.memories[name] = memory
	c.t.Cleanup(func() {
		c.Host(name).Kill()
		if err := memory.Remove(); err != nil {
			c.t.Error(err)
		}
	})
	return memory.Command()
}

func (c *smallCluster) openClient(cfg sdk.Config) *sdk.Client {
	cfg.Timeout = harness.WaitTimeout
	client := harness.Must[*sdk.Client](c.t)(sdk.Open(c.t.Context(), cfg))
	c.t.Cleanup(func() { client.Close() })
	return client
}

// runPhase runs a part of the test, which all members must survive, and logs their peak memory.
func (c *smallCluster) runPhase(name string, run func()) {
	defer c.endPhase(name, time.Now()) // the peaks matter most if run fails the test
	run()
}

func (c *smallCluster) endPhase(name string, began time.Time) {
	if len(c.memories) < 3 {
		return // the creation has failed
	}

	peaks := ""
	for _, m := range c.Members() {
		peaks += fmt.Sprintf("  %s %3d", m.Name, harness.Must[int64](c.t)(c.memories[m.Name].TakePeak())>>20)
		if c.wasKilled(m) {
			c.t.Errorf("the kernel killed %s for lack of memory", m.Name)
		} else if !m.Running() {
			c.t.Errorf("%s is not running", m.Name)
		}
	}

	c.t.Logf("%-30s %3.0f s, peak MiB:%s", name, time.Since(began).Seconds(), peaks)
	if c.t.Failed() {
		c.t.FailNow()
	}
}

func (c *smallCluster) wasKilled(m *cluster.Host) bool {
	return harness.Must[int64](c.t)(c.memories[m.Name].CountOOMKills()) > c.expectedKills[m.Name]
}

// await waits for a condition, but gives up once a client has failed or a member has been killed.
func (c *smallCluster) await(what string, cond func() bool) {
	c.t.Helper()
	cluster.Eventually(c.t, ageingTimeout, 20*time.Millisecond, what, func() bool {
		if c.t.Failed() || slices.ContainsFunc(c.Members(), c.wasKilled) {
			c.t.Fatalf("stopped waiting until %s", what)
		}
		return cond()
	})
}

// catchUp waits until a member has applied all acknowledged writes, and returns its status.
func (c *smallCluster) catchUp(m *cluster.Host) sdk.MemberStatus {
	c.await(m.Name+" answers a linearizable read", func() bool {
		_, err := c.direct[m.Name].Get(c.t.Context(), "greeting")
		return err == nil
	})
	return harness.Must[sdk.MemberStatus](c.t)(c.direct[m.Name].Status(c.t.Context(), m.URL()))
}

func (c *smallCluster) requireQuota(want int64) {
	c.t.Helper()
	for _, m := range c.Members() {
		if got := c.catchUp(m).DBSizeQuota; got != want {
			c.t.Fatalf("%s has a quota of %d MiB, want %d", m.Name, got>>20, want>>20)
		}
	}
}

// restartAll stops all members with the given method, and then starts them.
func (c *smallCluster) restartAll(stop func(*cluster.Host)) {
	for _, m := range c.Members() {
		stop(m)
	}
	for _, m := range c.Members() {
		m.Launch()
	}
	for _, m := range c.Members() {
		c.catchUp(m)
	}
}

// returnBySnapshot stops a member during write, which must write more than the leader keeps for it.
func (c *smallCluster) returnBySnapshot(m *cluster.Host, write func()) {
	m.Stop()
	write()

	m.Start()
	c.catchUp(m)
	if !strings.Contains(m.Log(), "receiving a checkpoint") {
		c.t.Fatalf("%s caught up without a snapshot", m.Name)
	}
}

// requireKeys checks the number of keys that each member has in a range.
func (c *smallCluster) requireKeys(from, to string, want int64) {
	c.t.Helper()
	for name, client := range c.direct {
		r := harness.Must[sdk.GetResult](c.t)(client.Get(c.t.Context(), from, sdk.WithRange(to), sdk.WithCountOnly()))
		if r.Count != want {
			c.t.Errorf("%s has %d keys from %s, want %d", name, r.Count, from, want)
		}
	}
}

// requireDigest checks that each member has the keys for which digestPrefix returned want.
func (c *smallCluster) requireDigest(prefix, want string) {
	c.t.Helper()
	for name, client := range c.direct {
		if got := digestPrefix(c.t, client, prefix); got != want {
			c.t.Errorf("under %s, %s has %s, want %s", prefix, name, got, want)
		}
	}
}

// digestPrefix summarizes the keys, versions and values under a prefix, which must not change.
func digestPrefix(t *testing.T, client *sdk.Client, prefix string) string {
	end := sdk.PrefixEnd(prefix)
	hash, count := sha256.New(), 0
	for from, more := prefix, true; more; {
		r := harness.Must[sdk.GetResult](t)(client.Get(t.Context(), from, sdk.WithRange(end), sdk.WithLimit(200)))
		for _, kv := range r.KVs {
			fmt.Fprintln(hash, kv.Key, kv.Version, len(kv.Value))
			hash.Write(kv.Value)
			from = kv.Key + "\x00"
		}
		count, more = count+len(r.KVs), r.More
	}
	return fmt.Sprintf("%d keys with the hash %.8x", count, hash.Sum(nil))
}
