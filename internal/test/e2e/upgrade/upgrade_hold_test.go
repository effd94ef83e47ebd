package upgrade

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func restartWith(t *testing.T, m *harness.Member, env ...string) {
	t.Helper()
	m.Stop(t)
	m.Env = env
	m.Start(t)
}

func awaitLatestLevel(t *testing.T, members ...*harness.Member) {
	t.Helper()
	awaitLevel(t, float64(machine.Latest), members...)
}

func awaitLevel(t *testing.T, level float64, members ...*harness.Member) {
	t.Helper()
	for _, m := range members {
		harness.Eventually(t, fmt.Sprint(m.Name, " is at level ", level), func() bool {
			return harness.Metric(t, m, "muster_cluster_feature_level") == level
		})
	}
}

func TestANewClusterRefusesAHoldBelowTheFloorAndReportsOthers(t *testing.T) {
	slot.Parallel(t)
	c := harness.NewManaged(t)
	m := c.NewMember(t)
	flags := append(harness.ListenFlags(m), "--init="+m.Client)
	for hold := 1; hold <= harness.LowHold; hold++ {
		r := harness.RunProgram(t, append(c.Environ(), harness.HoldAt(hold)), "", harness.Muster,
			c.ServerArgs(m, flags...)...)
		harness.RequireRefusal(t, r, 2, fmt.Sprintf("--max-feature-level: %d is too low", hold),
			"MUSTER_MAX_FEATURE_LEVEL")
		if _, err := os.Stat(m.Dir); err == nil {
			t.Fatalf("the refused member created %s", m.Dir)
		}
	}

	// The last start also shows that the saved settings do not keep a hold.
	for _, step := range []struct {
		hold int
		want string
	}{{5, "held at 5 by --max-feature-level 5 on m0"}, {200, "does not hold"}, {0, ""}} {
		c.Env = nil
		if step.hold != 0 {
			c.Env = []string{harness.HoldAt(step.hold)}
		}
		c.Launch(t, m, flags...)
		m.AwaitReady(t)
		out := c.TryCtl(t, "doctor").Stdout
		if !strings.Contains(out, step.want) || strings.Contains(out, "max-feature-level") != (step.hold != 0) {
			t.Errorf("with the hold %d, doctor says:\n%s", step.hold, out)
		}
		m.Stop(t)
	}
}

func TestANewClusterOfTwoReleasesServesWithoutItsThirdMember(t *testing.T) {
	slot.Parallel(t)
	old := prereq.LastReleaseBinary(t)
	for name, programs := range map[string][]string{
		"old leader": {old, harness.Muster}, "new leader": {harness.Muster, old},
	} {
		t.Run(name, func(t *testing.T) {
			members := harness.NewCluster(t, 3, "--unsafe-no-fsync").Members[:2]
			members[1].Args = append(members[1].Args, "--election-timeout=3000") // so that the other one leads
			for i, m := range members {
				m.Program = programs[i]
				m.Launch(t)
			}
			for _, m := range members {
				m.AwaitReady(t)
				harness.Put(t, harness.Connect(t, m.Client), "k", m.Name)
				if level := harness.Metric(t, m, "muster_cluster_feature_level"); level < float64(machine.Floor) {
					t.Errorf("%s serves at level %v", m.Name, level)
				}
			}
		})
	}
}
