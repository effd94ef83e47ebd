package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/machine"
)

// holdAt returns the variable that holds the feature level. Unlike the flag, it does not stop a
// release that lacks the setting.
func holdAt(level int) string { return fmt.Sprint("MUSTER_MAX_FEATURE_LEVEL=", level) }

func restartWith(t *testing.T, m *Member, env ...string) {
	t.Helper()
	m.Stop(t)
	m.Env = env
	m.Start(t)
}

func requireText(t *testing.T, text string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(text, want) {
			t.Fatalf("want %q in:\n%s", want, text)
		}
	}
}

func TestOneMemberHoldsTheLevelUntilItRestartsWithoutTheHold(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "--unsafe-no-fsync")
	m1, m3 := c.Members[0], c.Members[2]
	m3.Env = []string{holdAt(2)}
	// The first leader must have heard from the holder, so the holder is part of the first quorum.
	m1.Launch(t)
	m3.Start(t)
	c.Members[1].Start(t)
	cl := connect(t, c.Endpoints()...)
	for _, leader := range []*Member{m1, m3} {
		c.MakeLeader(t, cl, leader)
		r := runProgram(t, nil, "", muster, "ctl", "--endpoints", leader.Client, "quota", "set", "/a/", "--keys=1")
		requireText(t, r.stderr, "--max-feature-level")
		if leader == m3 {
			requireText(t, r.stderr, "needs feature level 3, but --max-feature-level holds the cluster's feature level at 2")
		}
	}
	requireText(t, runProgram(t, nil, "", muster, "ctl", "--endpoints", m1.Client, "doctor").stdout, "The feature level is held at 2 by --max-feature-level 2 on m3.")

	restartWith(t, m3)
	eventually(t, "the level rises", func() bool { return metric(t, m3, "muster_cluster_feature_level") == float64(machine.Latest) })
	mustCtl(t, m3.Client, "quota", "set", "/a/", "--keys=1")

	restartWith(t, m3, holdAt(2))
	put(t, connect(t, m3.Client), "/a/late", "1")
	eventually(t, "the member warns of the late hold", func() bool {
		return strings.Contains(m3.Log(), "cannot hold a level that the cluster has already passed")
	})
	requireText(t, runProgram(t, nil, "", muster, "ctl", "--endpoints", m1.Client, "doctor").stdout, "--max-feature-level 2 on m3 holds nothing")
}

// A restore raises the level to 3, and the first leader must then advance the revision.
func TestARestoredMemberAdvancesItsRevisionUnderAHold(t *testing.T) {
	t.Parallel()
	m := newMember(t, "m1", "--max-feature-level=2")
	m.Start(t)
	put(t, connect(t, m.Client), "a", "1")
	file := filepath.Join(t.TempDir(), "snapshot.db")
	mustCtl(t, m.Client, "snapshot", "save", file)
	m.Stop(t)
	m.Dir += "-restored"
	mustCtl(t, m.Client, "snapshot", "restore", file, "--name=m1", "--data-dir", m.Dir, "--initial-advertise-peer-urls", m.URL(m.Peer))
	m.Start(t)
	if r := get(t, connect(t, m.Client), "a"); len(r.Kvs) != 1 || r.Header.Revision < machine.FallbackBump {
		t.Errorf("got %v at revision %d", r.Kvs, r.Header.Revision)
	}
}

func TestOnlyANewClusterRefusesAHoldBelowWhatItsSetUpNeeds(t *testing.T) {
	t.Parallel()
	c := newManaged(t)
	m := c.NewMember(t)
	flags := append(listenFlags(m), "--init="+m.Client)
	r := runProgram(t, append(c.Environ(), holdAt(2)), "", muster, c.serverArgs(m, flags...)...)
	if _, err := os.Stat(m.Dir); r.code == 0 || err == nil {
		t.Fatalf("the member exited with %d, and its directory: %v", r.code, err)
	}
	requireText(t, r.stderr, "--init needs feature level 3, but the limit is 2")

	// The last start also shows that the saved settings do not keep a hold.
	for _, step := range []struct {
		hold int
		want string
	}{{3, "held at 3 by --max-feature-level 3 on m0"}, {2, "holds nothing"}, {200, "does not hold"}, {0, ""}} {
		c.Env = nil
		if step.hold != 0 {
			c.Env = []string{holdAt(step.hold)}
		}
		c.Launch(t, m, flags...)
		m.AwaitReady(t)
		out := c.TryCtl(t, "doctor").stdout
		if !strings.Contains(out, step.want) || strings.Contains(out, "max-feature-level") != (step.hold != 0) {
			t.Errorf("with the hold %d, doctor says:\n%s", step.hold, out)
		}
		m.Stop(t)
	}
}
