package registrar

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// TimeToLive rounds down to whole seconds, as a member does.
func (f *fake) TimeToLive(_ context.Context, id int64) (sdk.LeaseInfo, error) {
	if err := f.enter(); err != nil {
		return sdk.LeaseInfo{}, err
	}
	defer f.mu.Unlock()
	at, ok := f.leases[id]
	if !ok {
		return sdk.LeaseInfo{}, sdk.ErrLeaseNotFound
	}
	return sdk.LeaseInfo{ID: id, Remaining: time.Until(at).Truncate(time.Second), Granted: f.ttl[id]}, nil
}

func TestFailureOutranksOnlyADeadPredecessor(t *testing.T) {
	for name, c := range map[string]struct {
		old, new string // the difference between the two configurations
		want     string
	}{
		"same address":     {"", "", shown("web CRITICAL")},
		"new address":      {"10.0.0.1", "10.0.0.2", shown("web CRITICAL")},
		"deregister_after": {"name: web", "name: web\n    deregister_after: 1s", shown()},
	} {
		t.Run(name, func(t *testing.T) {
			for _, ttl := range []time.Duration{MinTTL, time.Hour} {
				synctest.Test(t, func(t *testing.T) {
					f, healthy := newFake(), &checks{}
					healthy.set(webAddr, registry.StatusPassing)
					cfg := config(t, checkedConfig)
					cfg.Lease.TTL = ttl
					predecessor := start(t, f, healthy, cfg)
					eventually(t, f, shown("web PASSING"), 2*time.Second)

					start(t, f, &checks{}, config(t, strings.Replace(checkedConfig, c.old, c.new, 1)))
					for range 300 {
						pass(time.Second)
						eventually(t, f, shown("web PASSING"), 0)
					}
					predecessor.Abandon()
					pass(ttl / 2)
					eventually(t, f, c.want, DefaultTTL/2)
				})
			}
		})
	}
}
