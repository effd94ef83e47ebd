package members

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// newJoiningCluster returns a cluster whose members share a peer list and authenticate with either
// a secret or certificates from d.
func newJoiningCluster(t *testing.T, n int, d cluster.PKI) *harness.Cluster {
	t.Helper()
	c := &harness.Cluster{}
	var peers []string
	for i := range n {
		m := harness.NewMember(t, fmt.Sprintf("m%d", i+1), "--heartbeat-interval=100", "--election-timeout=1000")
		c.Members = append(c.Members, m)
		peers = append(peers, "http://"+m.Peer)
	}
	secret := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(secret, []byte("0123456789abcdef0123456789abcdef\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, m := range c.Members {
		m.Args = append(m.Args, "--join="+strings.Join(peers, ","))
		if d == "" {
			m.Args = append(m.Args, "--join-token-file="+secret)
		}
	}
	if d != "" {
		c.Secure(d)
		for _, m := range c.Members {
			for i, a := range m.Args {
				if strings.HasPrefix(a, "--initial-cluster=") {
					m.Args[i] = "--join=" + strings.ReplaceAll(strings.Join(peers, ","), "http:", "https:")
				}
			}
		}
	}
	return c
}

func TestWipedMembersRejoinWithSameCommandLine(t *testing.T) {
	slot.Parallel(t)
	for _, secure := range []bool{false, true} {
		t.Run(fmt.Sprintf("TLS %t", secure), func(t *testing.T) {
			slot.Parallel(t)
			var d cluster.PKI
			var config *tls.Config
			if secure {
				d = harness.IssueCertificates(t, "m1", "m2", "m3")
				config = d.User("anne").Config(t)
			}
			c := newJoiningCluster(t, 3, d)
			c.StartAll(t)
			load := c.Load(t, config)
			for _, m := range c.Members {
				m.Stop(t)
				if err := os.RemoveAll(m.Dir); err != nil {
					t.Fatal(err)
				}
				m.Start(t)
			}
			load.Check(t, 2*time.Second) // two election timeouts
		})
	}
}

func TestRejectedJoinReportsReason(t *testing.T) {
	slot.Parallel(t)
	c := newJoiningCluster(t, 1, "")
	first := c.Members[0]
	first.Start(t)
	token := first.Args[len(first.Args)-1]
	for _, x := range []struct{ name, flag, says string }{
		{"m1", token, "remove it with `muster ctl member remove`"},
		{"m2", "--join-token-file=", "use the same --join-token-file on all members"},
	} {
		m := harness.NewMember(t, x.name, "--join=http://"+first.Peer, x.flag)
		m.Launch(t)
		if err := m.AwaitLine(harness.Within(t, harness.WaitTimeout), x.says); err != nil {
			t.Errorf("%s: %v", x.says, err)
		}
		m.Kill()
	}
}
