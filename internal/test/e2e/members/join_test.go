package e2e

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk"
)

// newJoiningCluster returns a cluster whose members share a peer list and authenticate with either
// a secret or certificates from d.
func newJoiningCluster(t *testing.T, n int, d cluster.PKI) *Cluster {
	t.Helper()
	c := &Cluster{}
	var peers []string
	for i := range n {
		m := newMember(t, fmt.Sprintf("m%d", i+1), "--heartbeat-interval=100", "--election-timeout=1000")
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

// steadyLoad writes through all members and records the acknowledged writes and the highest
// latency.
type steadyLoad struct {
	client  *sdk.Client
	stop    atomic.Bool
	wg      sync.WaitGroup
	mu      sync.Mutex
	acked   map[string]string
	unknown int // writes with an unknown outcome
	longest time.Duration
}

func (c *Cluster) load(t *testing.T, config *tls.Config) *steadyLoad {
	t.Helper()
	endpoints := c.Endpoints()
	if config != nil {
		for i, e := range endpoints {
			endpoints[i] = "https://" + e
		}
	}
	l := &steadyLoad{client: sdkClient(t, config, endpoints...), acked: map[string]string{}}
	for w := range 4 {
		l.wg.Go(func() {
			for i := 0; !l.stop.Load() && t.Context().Err() == nil; i++ {
				key, value := fmt.Sprintf("load/%d/%d", w, i%500), strconv.Itoa(i)
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				began := time.Now()
				_, err := l.client.Put(ctx, key, []byte(value))
				cancel()
				l.record(key, value, time.Since(began), err)
			}
		})
	}
	t.Cleanup(l.end)
	return l
}

func sdkClient(t *testing.T, config *tls.Config, endpoints ...string) *sdk.Client {
	t.Helper()
	client := must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: endpoints, TLS: config}))
	t.Cleanup(func() { client.Close() })
	return client
}

func (l *steadyLoad) record(key, value string, took time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.longest = max(l.longest, took)
	if err != nil {
		delete(l.acked, key)
		l.unknown++
		return
	}
	l.acked[key] = value
}

func (l *steadyLoad) end() {
	l.stop.Store(true)
	l.wg.Wait()
}

func (l *steadyLoad) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.acked)
}

// check stops the load. It verifies that all acknowledged writes exist and that no write exceeded
// the given duration.
func (l *steadyLoad) check(t *testing.T, longest time.Duration) {
	t.Helper()
	l.end()
	l.compare(t)
	t.Logf("%d keys written; the longest write took %v, %d had an unknown outcome", len(l.acked), l.longest, l.unknown)
	if l.longest > longest {
		t.Errorf("a write took %v", l.longest)
	}
}

func (l *steadyLoad) compare(t *testing.T) {
	t.Helper()
	for key, want := range l.acked {
		r := must[sdk.GetResult](t)(l.client.Get(within(t, waitTimeout), key))
		if kv, ok := r.First(); !ok || string(kv.Value) != want {
			t.Fatalf("%s is %q, and %q was acknowledged", key, kv.Value, want)
		}
	}
}

func TestWipedMembersRejoinWithSameCommandLine(t *testing.T) {
	t.Parallel()
	for _, secure := range []bool{false, true} {
		t.Run(fmt.Sprintf("TLS %t", secure), func(t *testing.T) {
			t.Parallel()
			var d cluster.PKI
			var config *tls.Config
			if secure {
				d = issue(t, "m1", "m2", "m3")
				config = d.User("anne").Config(t)
			}
			c := newJoiningCluster(t, 3, d)
			c.StartAll(t)
			load := c.load(t, config)
			for _, m := range c.Members {
				m.Stop(t)
				if err := os.RemoveAll(m.Dir); err != nil {
					t.Fatal(err)
				}
				m.Start(t)
			}
			load.check(t, 2*time.Second) // two election timeouts
		})
	}
}

func TestRejectedJoinReportsReason(t *testing.T) {
	t.Parallel()
	c := newJoiningCluster(t, 1, "")
	first := c.Members[0]
	first.Start(t)
	token := first.Args[len(first.Args)-1]
	for _, x := range []struct{ name, flag, says string }{
		{"m1", token, "remove it with `muster ctl member remove`"},
		{"m2", "--join-token-file=", "use the same --join-token-file on all members"},
	} {
		m := newMember(t, x.name, "--join=http://"+first.Peer, x.flag)
		m.Launch(t)
		if err := m.AwaitLine(within(t, waitTimeout), x.says); err != nil {
			t.Errorf("%s: %v", x.says, err)
		}
		m.Kill()
	}
}
