package ecosystem

import (
	"os/exec"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestDebiansEtcdctlReadsWhatItWrote(t *testing.T) {
	slot.Parallel(t)
	etcdctl := prereq.OldEtcdctl(t)
	member := mustertest.Start(t, 1).Endpoints()[0]
	run := func(args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), etcdctl, append([]string{"--endpoints", member}, args...)...)
		cmd.Env = append(cmd.Environ(), "ETCDCTL_API=3")
		out, err := cmd.Output() // the client library logs to stderr
		if err != nil {
			t.Fatalf("etcdctl %v: %v", args, err)
		}
		return string(out)
	}
	if got := run("put", "greeting", "hello"); got != "OK\n" {
		t.Errorf("put printed %q", got)
	}
	if got, want := run("get", "greeting"), "greeting\nhello\n"; got != want {
		t.Errorf("get printed %q, want %q", got, want)
	}
}
