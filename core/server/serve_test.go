package server

import (
	"sync/atomic"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestHealthProbesAreNoLongWork(t *testing.T) {
	slot.Parallel(t)
	var announced atomic.Int64
	cfg, _ := testConfig(t)
	cfg.OnLongWork = func() { announced.Add(1) }
	url := openReady(t, cfg).ClientURLs()[0]

	for path, want := range map[string]int64{"/health": 0, "/livez": 0, "/readyz/non_learner": 0, "/metrics": 1} {
		before := announced.Load()
		post(t, url+path, "")
		if got := announced.Load() - before; got != want {
			t.Errorf("%s was announced %d times, want %d", path, got, want)
		}
	}
}
