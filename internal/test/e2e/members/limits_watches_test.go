package members

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// startWatches starts n watches that last until ctx ends. The channel gets each one's first result.
func startWatches(ctx context.Context, t *testing.T, c *sdk.Client, n int) <-chan error {
	results := make(chan error, n)
	var watches sync.WaitGroup
	t.Cleanup(watches.Wait)
	for range n {
		watches.Go(func() {
			var first sync.Once
			for _, err := range c.Watch(ctx, "/app/k", sdk.WithCreatedNotify()) {
				first.Do(func() { results <- err })
			}
		})
	}
	return results
}

func TestAnOrdinaryUserHasThousandsOfWatchesAndRenewsLeases(t *testing.T) {
	slot.Parallel(t)
	password := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(password, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	m := harness.NewMember(t, "watches", "--initial-root-password-file="+password, "--bcrypt-cost=4")
	m.Start(t)
	root := harness.LoginHTTP(t, m, "root")
	root.Must(t, "POST /v3/auth/role/add", `{"name":"app"}`)
	// the key /app/k
	root.Must(t, "POST /v3/auth/role/grant", `{"name":"app","perm":{"permType":"READ","key":"L2FwcC9r"}}`)
	root.Must(t, "POST /v3/auth/user/add", `{"name":"app","password":"secret"}`)
	root.Must(t, "POST /v3/auth/user/grant", `{"user":"app","role":"app"}`)

	const watches = 5000
	c := harness.OpenWatchClient(t, m.Client, "app", "secret")
	results := startWatches(harness.Within(t, harness.WaitTimeout), t, c, watches)
	for i := range watches {
		if err := <-results; err != nil {
			t.Fatalf("after %d watches: %v", i, err)
		}
	}
	lease, err := c.Grant(t.Context(), time.Minute)
	if err == nil {
		_, err = c.KeepAliveOnce(t.Context(), lease.ID)
	}
	if err != nil {
		t.Errorf("a lease beside the watches: %v", err)
	}
}

func TestALastingRefusalOfAWatchIsReportedAndABriefOneIsRetried(t *testing.T) {
	slot.Parallel(t) // it waits for the SDK to give up
	m := harness.NewMember(t, "refusals", "--max-concurrent-streams=4")
	m.Start(t)
	c := harness.OpenWatchClient(t, m.Client, "", "")
	ctx := harness.Within(t, 2*harness.WaitTimeout)
	filling, leave := context.WithCancel(ctx)
	defer leave()
	admitted := startWatches(filling, t, c, 3)
	if err := errors.Join(<-admitted, <-admitted, <-admitted); err != nil {
		t.Fatal(err)
	}
	keys, err := cache.Open(ctx, cache.Config{Client: c, Prefix: "/app/", PingInterval: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	defer keys.Close()

	watchErr := <-startWatches(ctx, t, c, 1)
	_, cacheErr := keys.Wait(ctx, 1000)
	for _, err := range []error{watchErr, cacheErr} {
		if !errors.Is(err, sdk.ErrWatchCanceled) || sdk.IsTransient(err) || !strings.Contains(err.Error(), "--max-concurrent-streams") {
			t.Errorf("got %v, want a permanent error that names the limit", err)
		}
	}
	if !strings.Contains(m.Log(), "refused a watch") {
		t.Error("the member has not logged the refusals")
	}

	const refused = `muster_server_watches_refused_total{limit="streams"}`
	metrics := harness.HTTPUser{URL: m.URL(m.Client)}
	before := metrics.Metric(t, refused)
	brief := startWatches(ctx, t, c, 1)
	harness.Eventually(t, "more watches are refused", func() bool { return metrics.Metric(t, refused) > before+5 })
	if keys.Err() == nil {
		t.Error("the cache reports no error while its watch is refused")
	}
	leave()
	if err := <-brief; err != nil {
		t.Errorf("a watch that was refused briefly: %v", err)
	}
	if _, err := c.Put(ctx, "/app/k", nil); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "the cache recovers", func() bool { return keys.Err() == nil })
}
