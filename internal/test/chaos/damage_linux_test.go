package chaos

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

const (
	dataDir = testcluster.DataDir
	// blocked is in the log of a member that waits for its old cluster to stop.
	blocked = "its old cluster still has a quorum"
)

// writeEverywhere keeps writing new keys through each member, and through a client that knows all of them.
// The returned function stops that, and checks that each member has every acknowledged write.
func writeEverywhere(t *testing.T, cfg sdk.Config) (verify func()) {
	var clients []*sdk.Client
	var acknowledged sync.Map
	var writers sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	all := cfg.Endpoints
	for i, endpoints := range [][]string{all, all[:1], all[1:2], all[2:]} {
		// Like etcd's clients, these do not notice another cluster.
		cfg.Endpoints, cfg.AnyCluster = endpoints, true
		c, err := sdk.Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		clients = append(clients, c)
		writers.Go(func() {
			for n := 0; retry.Sleep(ctx, 50*time.Millisecond); n++ {
				key := fmt.Sprintf("/written/%d/%d", i, n)
				if _, err := c.Put(ctx, key, nil); err == nil {
					acknowledged.Store(key, true)
				}
			}
		})
	}

	return func() {
		stop()
		writers.Wait()
		for _, c := range clients {
			stored := map[any]bool{}
			testcluster.Eventually(t, time.Minute, time.Second, "the keys are read", func() bool {
				r, err := c.Get(t.Context(), "/written/", sdk.WithPrefix())
				for _, kv := range r.KVs {
					stored[kv.Key] = true
				}
				return err == nil && len(stored) > 0
			})
			for key := range acknowledged.Range {
				if !stored[key] {
					t.Fatalf("%s lacks the acknowledged key %s", c.Endpoints(), key)
				}
			}
		}
	}
}

// launchUntil starts a member, and waits until its log matches a pattern. It returns the submatches.
func launchUntil(t *testing.T, m *testcluster.Host, pattern string) (match []string) {
	t.Helper()
	m.Launch()
	testcluster.Eventually(t, time.Minute, 50*time.Millisecond, m.Name+" logs "+pattern, func() bool {
		match = regexp.MustCompile(pattern).FindStringSubmatch(m.Log())
		return match != nil
	})
	return match
}

// replaceAsPrinted starts a member that must refuse to serve, and follows its steps for a live quorum.
func replaceAsPrinted(t *testing.T, p *testcluster.Production, m *testcluster.Host) {
	t.Helper()
	steps := launchUntil(t, m, `move (\S+) and any --wal-dir aside, and start it without --init, .*?'(muster .*?)'`)
	m.Kill()
	m.Run("mv " + steps[1] + " $(mktemp -dp /var/lib); sed -i /^MUSTER_INIT=/d /etc/muster/server.env")
	m.Configure("MUSTER_ENROLL_TOKEN=" + strings.TrimSpace(p.Host("laptop").Await(steps[2])))
	m.Start()
}

func restoreAlone(m *testcluster.Host) {
	m.Run(fmt.Sprintf(`rm -r %[1]s
		muster ctl snapshot restore /mnt/backup.db --name %[2]s --data-dir %[1]s \
			--initial-advertise-peer-urls https://%[3]s:2380
		muster pki import %[4]s/ca.age --data-dir %[1]s --passphrase-file %[4]s/passphrase`,
		dataDir, m.Name, m.Addr, testcluster.SafeDir))
}

func TestOneMemberWithOtherDataLosesNoWrite(t *testing.T) {
	slot.Parallel(t)
	testcluster.WithProduction(t, func(p *testcluster.Production) {
		p.Ctl("snapshot", "save", "/mnt/backup.db")
		verify := writeEverywhere(t, p.Config())
		m1, m2, m3 := p.Host("m1"), p.Host("m2"), p.Host("m3")
		m3.Stop()
		m3.Run("cp -a " + dataDir + " image")
		m3.Start()

		m1.Kill()
		restoreAlone(m1)
		replaceAsPrinted(t, p, m1)

		m2.Kill()
		m2.Run("muster ctl cluster recover --data-dir " + dataDir)
		replaceAsPrinted(t, p, m2)

		// A reverted member catches up, unless the leader remembers what it had acknowledged.
		m3.Kill()
		m3.Run("rm -r " + dataDir + "; mv image " + dataDir)
		launchUntil(t, m3, "an older copy|"+testcluster.ReadyLine)
		m3.Kill()
		m3.Run("rm " + dataDir + "/log/*")
		replaceAsPrinted(t, p, m3)
		verify()
	})
}

func TestARevertedFirstMemberLosesNoWrite(t *testing.T) {
	slot.Parallel(t)
	testcluster.WithNetwork(t, "", func(p *testcluster.Production) {
		m1, laptop := p.AddHost("m1", "10.0.0.1"), p.AddHost("laptop", "10.0.0.50")
		m1.Configure("MUSTER_INIT=10.0.0.1")
		m1.Start()
		m1.Run("muster ctl token create --for client --name anne --role root > /mnt/token")
		m1.Stop()
		m1.Run("cp -a " + dataDir + " image")
		m1.Start()
		for n := 2; n <= 3; n++ {
			m := p.AddHost(fmt.Sprint("m", n), fmt.Sprint("10.0.0.", n))
			m.Configure("MUSTER_ENROLL_TOKEN=" + m1.Run("muster ctl token create --for member"))
			m.Start()
		}
		laptop.Run("muster ctl enroll --enroll-file /mnt/token")
		verify := writeEverywhere(t, p.Config())

		m1.Kill()
		m1.Run("rm -r " + dataDir + "; mv image " + dataDir)
		launchUntil(t, m1, "the member at .* has newer data")
		m1.Kill()
		launchUntil(t, m1, "at an earlier start")
		replaceAsPrinted(t, p, m1)
		verify()
		laptop.Await("muster ctl doctor | grep 'identity revoke client:admin'")
	})
}

func TestARestoredMemberThatHasSeenItsOldQuorumStaysBlockedUntilItIsReleased(t *testing.T) {
	slot.Parallel(t)
	testcluster.WithProduction(t, func(p *testcluster.Production) {
		p.Ctl("snapshot", "save", "/mnt/backup.db")
		m1, m2, laptop := p.Host("m1"), p.Host("m2"), p.Host("laptop")
		m1.Kill()
		restoreAlone(m1)
		launchUntil(t, m1, blocked)
		m2.Kill()
		m1.Kill()
		flag := launchUntil(t, m1, "had a quorum at an earlier start.* once with (--[a-z-]+)")[1]
		m1.Kill()
		m1.Run("muster ctl cluster recover --rescue --data-dir " + dataDir)
		m1.Launch()
		laptop.Await("(muster ctl --endpoints " + m1.URL() + " get k 2>&1 || true) | grep -e " + flag)
		m1.Kill()
		m1.Configure("MUSTER_IGNORE_OLD_CLUSTER=true")
		m1.Start()

		// It has served, so it no longer needs the flag.
		m2.Start()
		m1.Stop()
		m1.Configure("MUSTER_IGNORE_OLD_CLUSTER=false")
		m1.Start()
		ctl := "muster ctl --endpoints " + m1.URL()
		laptop.Await(ctl + " doctor | grep 'has other data'")
		laptop.Await(ctl + " put still served")

		m1.Kill()
		restoreAlone(m1)
		m1.Configure("MUSTER_IGNORE_OLD_CLUSTER=true")
		m1.Start()
		m2.Kill()
		p.Host("m3").Kill()
		laptop.Await(ctl + " put alone now; ! " + ctl + " doctor | grep 'two clusters'")
	})
}

func TestWithoutAQuorumTheDataBeforeTheDamageIsRescued(t *testing.T) {
	slot.Parallel(t)
	testcluster.WithProduction(t, func(p *testcluster.Production) {
		m1, laptop := p.Host("m1"), p.Host("laptop")
		ctl := "muster ctl --endpoints " + m1.URL()
		for _, value := range []string{"intact", "DAMAGED", "later", "last", "latest"} {
			laptop.Await(ctl + " put rescue " + value)
		}
		for _, m := range p.Members() {
			m.Kill()
		}

		const lostDisk = "rm -r log; ln -s /lost/wal log; : > starts"
		for _, damage := range []string{"LC_ALL=C sed -i s/DAMAGED/damaged/ log/*", lostDisk} {
			m1.Run("cd " + dataDir + "; " + damage)
			rescue := launchUntil(t, m1, `'(muster ctl cluster recover .*?) --dry-run'`)[1]
			m1.Kill()
			m1.Run(rescue + " --dry-run | grep 'are lost'; " + rescue)
			m1.Start()
			laptop.Await(ctl + " get rescue | grep -x intact")
			m1.Stop()
		}
	})
}
