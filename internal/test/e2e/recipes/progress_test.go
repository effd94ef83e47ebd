package recipes

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// progress holds the times at which each shared resource served some client.
type progress map[string][]time.Duration

func (p progress) add(e recipeEvent) {
	resource := map[string]string{
		"wrote": e.Line, "done": queueKey, "published": topicKey, "added": counterKey, "transferred": ledgerKey,
	}[e.Event]
	if resource != "" {
		p[resource] = append(p[resource], e.At)
	}
}

// check fails the test if a resource served no client for much longer than any fault lasts.
func (p progress) check(t *testing.T, began, ended time.Duration) {
	t.Helper()
	resources := []string{queueKey, topicKey, counterKey, ledgerKey}
	for _, rule := range lineRules {
		resources = append(resources, "line/"+rule.recipe)
	}
	var summary []string
	for _, resource := range resources {
		times := slices.DeleteFunc(p[resource], func(at time.Duration) bool { return at < began || at > ended })
		times = append(times, began, ended)
		slices.Sort(times)
		var longest, from time.Duration
		for i, at := range times[1:] {
			if at-times[i] > longest {
				longest, from = at-times[i], times[i]
			}
		}
		if longest > harness.WaitTimeout {
			t.Errorf("%s served no client for %v, from %v after the first fault", resource, longest, from-began)
		}
		summary = append(summary, fmt.Sprint(resource, " ", longest.Round(time.Millisecond)))
	}
	t.Log("longest stalls:", strings.Join(summary, ", "))
}

// requireNoLeftovers waits until the store has no leases and no keys other than the clients' data.
func requireNoLeftovers(t *testing.T, admin *clientv3.Client) {
	t.Helper()
	for deadline := time.Now().Add(harness.WaitTimeout); ; harness.Pause(50 * time.Millisecond) {
		var left []string
		for _, kv := range harness.Get(t, admin, "\x00", clientv3.WithFromKey(), clientv3.WithKeysOnly()).Kvs {
			if !isData(string(kv.Key)) {
				left = append(left, fmt.Sprintf("key %q with lease %x", kv.Key, kv.Lease))
			}
		}
		for _, l := range harness.Must[*clientv3.LeaseLeasesResponse](t)(
			admin.Leases(harness.Within(t, harness.WaitTimeout))).Leases {
			info := harness.Must[*clientv3.LeaseTimeToLiveResponse](t)(
				admin.TimeToLive(harness.Within(t, harness.WaitTimeout), l.ID))
			left = append(left, fmt.Sprintf("lease %x with a TTL of %d s", l.ID, info.GrantedTTL))
		}
		if len(left) == 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Errorf("left over after all clients have ended:\n%s", strings.Join(left, "\n"))
			return
		}
	}
}

// isData reports whether a key is meant to outlive the clients.
func isData(key string) bool {
	lasting := []string{"line/semaphore", counterKey, barrierKey, topicKey + "/tail", topicKey + "/fence"}
	return slices.Contains(lasting, key) ||
		strings.HasPrefix(key, guardedKey("")) || strings.HasPrefix(key, topicKey+"/log/") || strings.HasPrefix(key, bankPrefix)
}
