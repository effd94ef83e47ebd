package ctl

import (
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// isolateMember restarts m where its peers cannot reach it, and waits until it answers a client
// with the given flags.
func isolateMember(t *testing.T, m *cluster.Server, flags ...string) {
	t.Helper()
	m.Stop(t)
	m.Args = append(slices.Clone(m.Args), "--listen-peer-urls="+m.URL(cluster.FreeAddr(t)))
	m.Launch(t)
	args := append([]string{"endpoint", "status", "--endpoints", m.Client}, flags...)
	cluster.Eventually(t, testTimeout, 20*time.Millisecond, "the member to start", func() bool {
		return execute(t.Context(), args, nil, io.Discard, io.Discard) == 0
	})
}

// A member that is cut off has not learned of the login that the others granted.
func TestAMemberThatIsCutOffAnswersAUserWithAPassword(t *testing.T) {
	slot.Parallel(t)
	c := cluster.Start(t, 3, "--bcrypt-cost", "4")
	run := func(endpoint, args string) (int, string) {
		out := newScreen()
		flags := []string{"--endpoints", endpoint, "--command-timeout=20s"}
		code := execute(t.Context(), append(flags, strings.Fields(args)...), strings.NewReader(""), out, out)
		return code, out.String()
	}
	healthy, cutOff := c.Members[0], c.Members[2]
	for _, args := range []string{
		"user add root:secret", "user grant-role root root", "auth enable", "--user root:secret put k v",
	} {
		if code, said := run(cutOff.Client, args); code != 0 {
			t.Fatalf("%s: %s", args, said)
		}
	}

	isolateMember(t, cutOff, "--user=root:secret")

	for args, want := range map[string]string{
		"doctor":                    cutOff.Name + " answers clients, but the other members cannot reach it",
		"endpoint status --cluster": cutOff.Client + ", ",
	} {
		if _, said := run(healthy.Client, "--user root:secret "+args); !strings.Contains(said, want) {
			t.Errorf("%s: %q does not say %q", args, said, want)
		}
	}
}

func TestAMemberThatIsCutOffCanBeReplaced(t *testing.T) {
	slot.Parallel(t)
	c := cluster.Start(t, 3)
	old := c.Members[2]
	isolateMember(t, old)

	peerURL := old.URL(cluster.FreeAddr(t))
	args := []string{
		"--endpoints", c.Members[0].Client, "--command-timeout=20s",
		"member", "replace", old.Name, "--peer-urls", peerURL,
	}
	out := newScreen()
	var replacing sync.WaitGroup
	t.Cleanup(replacing.Wait)
	replacing.Go(func() { execute(t.Context(), args, nil, out, out) })
	cluster.Eventually(t, testTimeout, 20*time.Millisecond, "the new member to be added", func() bool {
		return strings.Contains(out.String(), "Start the new member")
	})
	if strings.Contains(out.String(), old.Peer) {
		t.Errorf("the settings still name the old member:\n%s", out.String())
	}
}
