package recovery

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestADirectoryRestoredWithTheServersFlagsStartsWithThem(t *testing.T) {
	slot.Parallel(t)
	old := harness.NewMember(t, "old", "--unsafe-no-fsync")
	old.Start(t)
	ctl := func(t *testing.T, args ...string) {
		t.Helper()
		r := harness.RunProgram(t, nil, "", harness.Muster,
			append([]string{"ctl", "--endpoints", old.Client}, args...)...)
		if r.Code != 0 {
			t.Fatalf("muster ctl %v exits %d: %s", args, r.Code, r.Stderr)
		}
	}
	ctl(t, "put", "k", "kept")
	home := t.TempDir()
	file := filepath.Join(home, "backup.db")
	ctl(t, "snapshot", "save", file)
	old.Stop(t)

	for name, flags := range map[string][]string{
		"none at all":           nil,
		"a name":                {"--name=m1"},
		"a peer URL":            {"--initial-advertise-peer-urls=http://127.0.0.1:21"},
		"a name and a peer URL": {"--name=m1", "--initial-advertise-peer-urls=http://127.0.0.1:21"},
		"a cluster":             {"--name=m1", "--initial-cluster=m1=http://127.0.0.1:21", "--initial-advertise-peer-urls=http://127.0.0.1:21"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(home, strings.ReplaceAll(name, " ", "-"))
			ctl(t, append([]string{"snapshot", "restore", file, "--data-dir", dir}, flags...)...)
			// Listen on free ports, but advertise the default peer URLs.
			client := harness.FreePort(t)
			args := append([]string{
				"server", "--data-dir=" + dir, "--listen-client-urls=http://" + client, "--dns-listen=", "--unsafe-no-fsync",
				"--initial-advertise-peer-urls=" + strings.Join(server.Default().ListenPeerURLs, ","), "--listen-peer-urls=http://127.0.0.1:0",
			}, flags...)
			m := &harness.Member{Name: name, Client: client}
			m.Process = harness.Start(t, old.Output, home, nil, harness.Muster, args...)
			m.AwaitReady(t)
			r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints", client,
				"get", "k", "--print-value-only")
			if r.Code != 0 || r.Stdout != "kept\n" {
				t.Errorf("get: exit code %d, %q, %q", r.Code, r.Stdout, r.Stderr)
			}
			m.Stop(t)
		})
	}

	dir := filepath.Join(home, "elsewhere")
	ctl(t, "snapshot", "restore", file, "--data-dir", dir, "--name=m1", "--initial-cluster=m1=http://localhost:2380,m2=http://localhost:2390")
	r := harness.RunProgram(t, nil, "", harness.Muster, "server", "--data-dir="+dir, "--dns-listen=", "--name=m3",
		"--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://"+old.Peer)
	if r.Code != 1 {
		t.Errorf("starting a member of a larger cluster with another name and other peer URLs: exit code %d", r.Code)
	}
	for _, want := range []string{"http://localhost:2380", "m3=http://" + old.Peer, "--initial-cluster", "--initial-advertise-peer-urls", "--data-dir"} {
		if !strings.Contains(r.Stderr, want) {
			t.Errorf("the error does not mention %s:\n%s", want, r.Stderr)
		}
	}
}
