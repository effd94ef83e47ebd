package config_test

import (
	"flag"
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/speed"
	"github.com/musterhq/muster/recipes/config"
	"github.com/musterhq/muster/sdk/mustertest"
)

var (
	costReaders = flag.Int("readers", 0, "number of readers in TestRolloutCost")
	costBytes   = flag.Int("bytes", 1024, "size of the value in TestRolloutCost")
)

func TestRolloutCost(t *testing.T) {
	n := *costReaders
	if n == 0 {
		t.Skip("run `make bench-config`")
	}

	members := mustertest.Start(t, 3)
	c := members.Client()
	pad := func(value string) []byte { return fmt.Appendf(nil, "%*s", *costBytes, value) }
	awaitAll := func(revision int64) (s rollout.Status) {
		cluster.Eventually(t, time.Minute, 50*time.Millisecond, "all readers to report", func() bool {
			s = must.Get(rollout.Read(t.Context(), c, key))
			return len(s.Using(revision)) == n
		})
		return s
	}

	first := must.Get(c.Put(t.Context(), key, pad(rate1))).Header.Revision
	for range n {
		t.Cleanup(must.Get(config.Open(t.Context(), config.Config[limits]{Client: members.Client(), Key: key})).Close)
	}
	before := awaitAll(first)

	began := time.Now()
	result := must.Get(rollout.Publish(t.Context(), c, key, pad(rate2), rollout.Options{}))
	took := time.Since(began)
	after := awaitAll(result.Revision)

	<-time.After(12 * time.Second) // longer than a lease
	writes, idle := after.Revision-before.Revision, awaitAll(result.Revision).Revision-after.Revision
	t.Logf("%d readers, %d bytes: %v without pauses, %d writes, and %d while idle", n, *costBytes, took, writes, idle)
	if err := speed.Check(took, 10*time.Second); err != nil {
		t.Error(err)
	}
	if limit := int64(8*n + 20); writes > limit || idle != 0 {
		t.Errorf("want at most %d writes, and none while idle", limit)
	}
}
