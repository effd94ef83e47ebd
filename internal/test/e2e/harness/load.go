package harness

import (
	"context"
	"crypto/tls"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/sdk"
)

// SteadyLoad writes through all members and records the acknowledged writes and the highest
// latency.
type SteadyLoad struct {
	Client  *sdk.Client
	stop    atomic.Bool
	wg      sync.WaitGroup
	mu      sync.Mutex
	acked   map[string]string
	unknown int // writes with an unknown outcome
	longest time.Duration
}

// Load starts a SteadyLoad on all members. It uses TLS if config is not nil.
func (c *Cluster) Load(t *testing.T, config *tls.Config) *SteadyLoad {
	t.Helper()
	endpoints := c.Endpoints()
	if config != nil {
		for i, e := range endpoints {
			endpoints[i] = "https://" + e
		}
	}
	l := &SteadyLoad{Client: SDKClient(t, config, endpoints...), acked: map[string]string{}}
	for w := range 4 {
		l.wg.Go(func() {
			for i := 0; !l.stop.Load() && t.Context().Err() == nil; i++ {
				key, value := fmt.Sprintf("load/%d/%d", w, i%500), strconv.Itoa(i)
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				began := time.Now()
				_, err := l.Client.Put(ctx, key, []byte(value))
				cancel()
				l.record(key, value, time.Since(began), err)
			}
		})
	}
	t.Cleanup(l.End)
	return l
}

func (l *SteadyLoad) record(key, value string, took time.Duration, err error) {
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

// End stops the load, and waits for its calls.
func (l *SteadyLoad) End() {
	l.stop.Store(true)
	l.wg.Wait()
}

// Count returns the number of keys whose writes were acknowledged.
func (l *SteadyLoad) Count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.acked)
}

// Check stops the load. It verifies that all acknowledged writes exist and that no write exceeded
// the given duration.
func (l *SteadyLoad) Check(t *testing.T, longest time.Duration) {
	t.Helper()
	l.End()
	l.Compare(t)
	t.Logf("%d keys written; the longest write took %v, %d had an unknown outcome", len(l.acked), l.longest, l.unknown)
	if l.longest > longest {
		t.Errorf("a write took %v", l.longest)
	}
}

// Compare checks that the cluster has every acknowledged write.
func (l *SteadyLoad) Compare(t *testing.T) {
	t.Helper()
	for key, want := range l.acked {
		r := Must[sdk.GetResult](t)(l.Client.Get(Within(t, WaitTimeout), key))
		if kv, ok := r.First(); !ok || string(kv.Value) != want {
			t.Fatalf("%s is %q, and %q was acknowledged", key, kv.Value, want)
		}
	}
}
