package ecosystem

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

// testdata/introduction*.txt follows etcd's classic tutorial. Debian's etcdctl and `muster ctl`
// must print the same lines. To record the output of Debian's etcdctl after a change, run:
//
//	go test ./internal/test/ecosystem -run TestTheIntroduction/etcdctl -rewrite
func TestTheIntroductionOutputMatches(t *testing.T) {
	slot.Parallel(t)
	for _, who := range []string{"etcdctl", "muster ctl"} {
		t.Run(who, func(t *testing.T) {
			slot.Parallel(t)
			command := muster + " ctl"
			if who == "etcdctl" {
				command = prereq.OldEtcdctl(t)
			}
			data := filepath.Join(t.TempDir(), "data")
			one := mustertest.Start(t, 1, "--data-dir", data)
			runTutorial(t, command, one.Endpoints()[0], "testdata/introduction.txt")
			runTutorial(t, command, mustertest.Start(t, 3).Endpoints()[0], "testdata/introduction-members.txt")
			// Test backups only with muster ctl. The backup command of etcdctl reads only etcd's
			// own file format.
			if who == "muster ctl" {
				one.Kill(0)
				runTutorial(t, command, startBackupOf(t, data), "testdata/introduction-backup.txt")
			}
		})
	}
}

// startBackupOf starts a cluster from a backup of a stopped member and returns its URL.
func startBackupOf(t *testing.T, data string) (url string) {
	t.Helper()
	saved := filepath.Join(t.TempDir(), "saved")
	cmd := exec.CommandContext(t.Context(), muster, "ctl", "--api=2", "backup", "--data-dir", data, "--backup-dir", saved)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("backup: %v\n%s", err, out)
	}
	url = "http://127.0.0.1:" + freePort(t)
	server, err := program.Start(program.NewOutput(), t.TempDir(), nil, muster, "server", "--dns-listen=", "--data-dir", saved,
		"--listen-client-urls", url, "--advertise-client-urls", url,
		"--listen-peer-urls", "http://127.0.0.1:0", "--initial-advertise-peer-urls", "http://127.0.0.1:2380")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Kill)
	awaitOutput(t, server, "ready to serve client requests")
	return url
}

func awaitOutput(t *testing.T, p *program.Process, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), roleTimeout)
	defer cancel()
	if err := p.AwaitLine(ctx, text); err != nil {
		t.Fatal(err)
	}
}

// runTutorial runs the steps of a test file in a shell. In that shell, `etcdctl` runs the command
// argument. Some steps are special:
//
//   - A step marked "eventually" is retried until it succeeds.
//   - A "watch" step starts a watch command and waits until the member has registered the watch.
//   - A "watched" step waits for that command to exit and returns its output. With an "until"
//     argument, the step interrupts the command once it has printed the given line.
func runTutorial(t *testing.T, command, member, file string) {
	t.Helper()
	dir := t.TempDir()
	// Send every request to this member, because a local read from another may be stale.
	script := fmt.Sprintf("#!/bin/sh\nexec %s --no-sync \"$@\"\n", command)
	if err := program.WriteScript(filepath.Join(dir, "etcdctl"), script); err != nil {
		t.Fatal(err)
	}
	env := []string{"ETCDCTL_API=2", "ETCDCTL_ENDPOINTS=" + member}
	start := func(t *testing.T, line string) *program.Process {
		p, err := program.Start(program.NewOutput(), dir, env, "/bin/sh", "-c", "PATH="+dir+":$PATH; "+line)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	shell := func(t *testing.T, line string) (out string, code int) {
		p := start(t, line)
		<-p.Done
		return p.Log(), p.Cmd.ProcessState.ExitCode()
	}
	var watching *program.Process
	datadriven.RunTest(t, file, func(t *testing.T, d *datadriven.TestData) string {
		switch d.Cmd {
		case "watch":
			before := countWatchers(t, member)
			watching = start(t, "exec "+d.Input)
			eventually(t, d.Input, func() bool { return countWatchers(t, member) > before })
			return ""
		case "watched":
			if d.HasArg("until") {
				var last string
				d.ScanArgs(t, "until", &last)
				awaitOutput(t, watching, last+"\n")
				_ = watching.Cmd.Process.Signal(syscall.SIGINT) // the process may have exited
			}
			<-watching.Done
			return watching.Log()
		}
		out, code := shell(t, d.Input)
		// Retry a step that is marked "eventually". This is needed for joins, which are rejected
		// until the members have been connected for a few seconds.
		if d.HasArg("eventually") {
			eventually(t, d.Input, func() bool {
				if code != 0 {
					out, code = shell(t, d.Input)
				}
				return code == 0
			})
		}
		if code != 0 {
			out += fmt.Sprintf("exit %d\n", code)
		}
		return normalizeOutput(out)
	})
}

// countWatchers returns the number of watchers on a member.
func countWatchers(t *testing.T, member string) int {
	t.Helper()
	r, err := http.Get(member + "/v2/stats/store")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	var stats struct{ Watchers int }
	if err := json.NewDecoder(r.Body).Decode(&stats); err != nil {
		t.Fatal(err)
	}
	return stats.Watchers
}

// normalizeOutput replaces IDs, ports and the leader's identity with placeholders. Members are
// listed in ID order.
func normalizeOutput(out string) string {
	out = regexp.MustCompile(`\b[0-9a-f]{13,16}\b`).ReplaceAllString(out, "ID")
	out = regexp.MustCompile(`127\.0\.0\.1:\d+`).ReplaceAllString(out, "HOST:PORT")
	out = regexp.MustCompile(`isLeader=(true|false)`).ReplaceAllString(out, "isLeader=BOOL")
	out = regexp.MustCompile(`"\w+=.*"`).ReplaceAllStringFunc(out, func(members string) string {
		all := strings.Split(strings.Trim(members, `"`), ",")
		slices.Sort(all)
		return `"` + strings.Join(all, ",") + `"`
	})
	if strings.Contains(out, "HOST:PORT") {
		lines := strings.SplitAfter(out, "\n")
		slices.Sort(lines)
		out = strings.Join(lines, "")
	}
	return out
}
