package members

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// refusedUnderSystemd returns the error of a start that must fail without a change to any file, and
// that systemd must not repeat.
func refusedUnderSystemd(t *testing.T, sh *paste.Shell, command string) string {
	t.Helper()
	const listFiles = "find . -name running.muster -prune -o -printf '%p %s %T@\\n' | sort"
	before := sh.Run(t, listFiles)
	d := sh.Start(t, "NOTIFY_SOCKET=@muster-test-unused "+command)
	if code := d.Wait(t, harness.WaitTimeout).ExitCode(); code != systemd.ExitConfig {
		t.Fatalf("%s: the exit code is %d, want %d:\n%s", command, code, systemd.ExitConfig, d.Log())
	}
	if after := sh.Run(t, listFiles); after != before {
		t.Errorf("%s changed the files from\n%s\nto\n%s", command, before, after)
	}
	return cluster.LastLine(d.Log())
}

// serveIn starts a member, and waits until it is ready.
func serveIn(t *testing.T, sh *paste.Shell, command string) *cluster.Daemon {
	t.Helper()
	d := sh.Start(t, command)
	d.Await(t, harness.WaitTimeout, cluster.ReadyLine)
	return d
}

// plainServer returns the command for a member without TLS.
func plainServer(client, peerURL string) string {
	return "muster server --dns-listen= --listen-client-urls http://" + client + " --listen-peer-urls " + peerURL +
		" " + strings.Join(cluster.FastElections, " ") + " "
}

func TestInitCreatesNoEmptyClusterBesideItsAdminProfile(t *testing.T) {
	slot.Parallel(t)
	sh := paste.NewShell(t, harness.Muster)
	// The second cluster finds the profile's name taken, and adds a suffix.
	for _, name := range []string{"default", "default-2"} {
		disk, ctl := name+"-disk", "muster ctl --profile "+name
		usual := "muster server --dns-listen= --name m1 --data-dir " + disk + "/data --init " + harness.FreePort(t) +
			" --listen-peer-urls https://" + harness.FreePort(t) + " " + strings.Join(cluster.FastElections, " ")
		m := serveIn(t, sh, usual)
		sh.Run(t, ctl+" put greeting hello")
		m.Terminate(t, harness.WaitTimeout)

		sh.Run(t, "mv "+disk+" unmounted && mkdir "+disk)
		advice := refusedUnderSystemd(t, sh, usual)
		report, _ := sh.Try(t, strings.Replace(usual, "server", "server validate", 1))
		harness.WantText(t, report, "refusing to create an empty cluster")

		m = serveIn(t, sh, usual+" --data-dir unmounted/data")
		harness.WantText(t, sh.Run(t, ctl+" get greeting"), "hello")
		m.Terminate(t, harness.WaitTimeout)

		sh.Run(t, paste.Command(t, advice, "mv ")+" && rm -r unmounted")
		m = serveIn(t, sh, usual)
		if got := sh.Run(t, ctl+" get greeting"); got != "" {
			t.Errorf("%s: the new cluster holds %q", name, got)
		}
		m.Terminate(t, harness.WaitTimeout)
	}
}

func TestAMemberCreatesNoEmptyClusterBesideAStoppedOne(t *testing.T) {
	slot.Parallel(t)
	sh, client, peer := paste.NewShell(t, harness.Muster), harness.FreePort(t), "http://"+harness.FreePort(t)
	sh.Env = []string{"MUSTERCTL_ENDPOINTS=" + client}
	server := plainServer(client, peer)
	first := serveIn(t, sh, server)
	sh.Run(t, "muster ctl put greeting hello")

	// A running member's directory is in no doubt.
	serveIn(t, sh, plainServer(harness.FreePort(t), "http://"+harness.FreePort(t))+"--name running")
	first.Terminate(t, harness.WaitTimeout)

	refusedUnderSystemd(t, sh, server+"--name m1 --join "+peer)
	refusedUnderSystemd(t, sh, server+"--name m1 --initial-cluster m1="+peer+",m2=http://"+harness.FreePort(t))
	advice := refusedUnderSystemd(t, sh, server+"--name m1")
	keep, afresh, _ := strings.Cut(advice, "to start afresh")

	m := serveIn(t, sh, server+"--name m1 "+paste.Command(t, keep, "--data-dir"))
	harness.WantText(t, sh.Run(t, "muster ctl get greeting"), "hello")
	m.Terminate(t, harness.WaitTimeout)

	m = serveIn(t, sh, server+"--name m1 "+paste.Command(t, afresh, "--data-dir"))
	if got := sh.Run(t, "muster ctl get greeting"); got != "" {
		t.Errorf("the new cluster holds %q", got)
	}
	m.Terminate(t, harness.WaitTimeout)
	serveIn(t, sh, server+"--name m1") // it has data now
}

func TestAMemberStartsEmptyBesideItsStoppedPeers(t *testing.T) {
	slot.Parallel(t)
	for flag, list := range map[string]string{"--join": "PEER1,PEER2", "--initial-cluster": "m1=PEER1,m2=PEER2"} {
		t.Run(flag, func(t *testing.T) {
			slot.Parallel(t)
			sh, peer1, peer2 := paste.NewShell(t, harness.Muster), "http://"+harness.FreePort(t),
				"http://"+harness.FreePort(t)
			peers := flag + " " + strings.NewReplacer("PEER1", peer1, "PEER2", peer2).Replace(list)
			first := plainServer(harness.FreePort(t), peer1) + peers + " --name m1"
			m1, m2 := sh.Start(t, first), serveIn(t, sh, plainServer(harness.FreePort(t), peer2)+peers+" --name m2")
			m2.Terminate(t, harness.WaitTimeout)
			m1.Terminate(t, harness.WaitTimeout)

			sh.Run(t, "rm -r "+filepath.Join(sh.Dir, "m1.muster"))
			sh.Start(t, first).Await(t, harness.WaitTimeout, "starting a member")
		})
	}
}

func TestANewClusterCompactsExceptUnderTheNameEtcd(t *testing.T) {
	slot.Parallel(t)
	for program, want := range map[string]string{
		"muster server": "compacted automatically",
		"./etcd":        "compaction is disabled",
		"./etcd --initial-auto-compaction-retention auto": "compacted automatically",
	} {
		sh, client := paste.NewShell(t, harness.Muster), harness.FreePort(t)
		sh.Run(t, `ln -s "$(command -v muster)" etcd`)
		m := serveIn(t, sh, strings.Replace(plainServer(client, "http://"+harness.FreePort(t)),
			"muster server", program, 1))
		report, _ := sh.Try(t, "muster ctl doctor --endpoints "+client) // a busy machine may cause findings
		harness.WantText(t, report, want)
		m.Terminate(t, harness.WaitTimeout)
	}
}
