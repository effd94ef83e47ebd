package node

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

func TestAMemberIsCurrentOnlyWhileAQuorumConfirmsIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 3, func(c *Config) { c.ConfirmInterval = time.Second })
		for range 10 {
			retry.Sleep(t.Context(), time.Second)
			if age := time.Since(ms[0].CurrentAt()); age > 2*time.Second {
				t.Errorf("an idle member was last current %v ago", age)
			}
		}

		ms[1].kill(t)
		ms[2].kill(t)
		retry.Sleep(t.Context(), time.Minute)
		if age := time.Since(ms[0].CurrentAt()); age < time.Minute {
			t.Errorf("after a minute alone, the member was current %v ago", age)
		}
	})
}
