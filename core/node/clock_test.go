package node

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

func TestOnlyAMajorityOutvotesAClock(t *testing.T) {
	t.Parallel()
	const h = time.Hour
	for _, c := range []struct{ ahead, want []time.Duration }{
		{[]time.Duration{h, 0}, []time.Duration{0, 0}},
		{[]time.Duration{h, 0, 0}, []time.Duration{h, 0, 0}},
		{[]time.Duration{-h, 0, time.Second}, []time.Duration{-h, 0, 0}},
		{[]time.Duration{h, h, h}, []time.Duration{0, 0, 0}},
		{[]time.Duration{h, h, 0, 0, 0}, []time.Duration{h, h, 0, 0, 0}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var shifted atomic.Int64
			rest := c.ahead
			ms := newClusterOn(t, len(rest), func(cfg *Config) {
				ahead := rest[0]
				rest = rest[1:]
				cfg.Answer = func([]byte) []byte { return nil }
				cfg.Wall = func() time.Time { return time.Now().Add(ahead * time.Duration(shifted.Load())) }
			})

			for _, on := range []time.Duration{0, 1, 0} {
				shifted.Store(int64(on))
				retry.Sleep(t.Context(), 2*clockInterval)
				for i, m := range ms {
					if got, want := m.ClockSkew().Round(time.Second), on*c.want[i]; got != want {
						t.Errorf("clocks %v: member %d has the skew %v, want %v", c.ahead, i, got, want)
					}
				}
			}
		})
	}
}
