package etcd

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestEachV2CommandWorksOrPrintsALineThatWorks(t *testing.T) {
	slot.Parallel(t)
	member := harness.StartCluster(t, 1, "--bcrypt-cost=4").Members[0]
	env := []string{
		"MUSTERCTL_ENDPOINTS=" + member.URL(member.Client), "PATH=" + filepath.Dir(harness.Muster) + ":/bin",
	}
	advice := regexp.MustCompile(`(?m)run: (muster ctl .*)$|try '(muster ctl member .*)'$`)
	follow := func(line string) string {
		t.Helper()
		r := harness.RunProgram(t, env, "", "/bin/sh", "-c", "muster ctl "+line)
		if m := advice.FindStringSubmatch(r.Stderr); r.Code != 0 && m != nil {
			r = harness.RunProgram(t, env, "", "/bin/sh", "-c", m[1]+m[2])
		}
		if r.Code != 0 {
			t.Errorf("%s leads to exit code %d: %s", line, r.Code, r.Stderr)
		}
		return r.Stdout
	}

	id, _, _ := strings.Cut(follow("member list"), ",")
	for _, line := range []string{
		"set /k 'a b' --ttl 600", "mk /m 1", "update /m 2", "get /m", "get --quorum /m", "rm /m",
		"mkdir /d", "setdir /e", "updatedir /d --ttl 600", "ls --recursive -p", "--no-sync ls /d", "rmdir /d",
		"watch --after-index 1 --recursive /", "cluster-health", "member update " + id + " " + member.URL(member.Peer),
		"role add r", "role grant r --path '/a/*' --read", "role get r", "role list",
		"user add ann:pw", "user grant ann --roles r", "user get ann", "user list", "user revoke ann --roles r",
		"user passwd ann --interactive=false <<E\nother\nE", "role revoke r --path '/a/*' --read",
		"role remove r", "user remove ann", "auth disable",
	} {
		follow(line)
	}
	if got := follow("get /k"); got != "/k\na b\n" {
		t.Errorf("the key is %q", got)
	}

	// This command does not end by itself.
	if r := harness.RunProgram(t, env, "", harness.Muster, "ctl", "exec-watch", "/k", "--",
		"env"); !advice.MatchString(r.Stderr) {
		t.Errorf("exec-watch: %s", r.Stderr)
	}

	member.Stop(t)
	follow("backup --data-dir " + member.Dir + " --backup-dir " + filepath.Join(t.TempDir(), "copy"))
	member.Restart(t)

	// The corrected line would add a second voter, so it leads to a further one.
	r := harness.RunProgram(t, env, "", harness.Muster, "ctl", "member", "add", "m2", "http://"+cluster.FreeAddr(t))
	r = harness.RunProgram(t, env, "", "/bin/sh", "-c", paste.Command(t, r.Stderr, "muster ctl member add m2"))
	follow(strings.TrimPrefix(paste.Command(t, r.Stderr, "muster ctl member add m2"), "muster ctl "))
}

func TestListsNameTheirColumnsOnATerminal(t *testing.T) {
	slot.Parallel(t)
	env := []string{"MUSTERCTL_ENDPOINTS=" + harness.StartCluster(t, 1).Members[0].Client}
	const record = `{"ns":"default","svc":"api","id":"a","node":"h1","endpoints":[{"addr":"10.0.0.1","port":80}]}`
	harness.RunProgram(t, env, "", harness.Muster, "ctl", "put", "/muster/v1/inst/default/api/a", record)

	for line, want := range map[string]string{
		"service list":           "NAMESPACE, NAME, SERVING, INSTANCES\n",
		"service show api":       "ID, STATUS, NODE, ENDPOINTS, REASON\n",
		"node list":              "NODE, SERVING, INSTANCES\n",
		"service list -w simple": "",
		"queue peek empty":       "",
		"member list":            "",
	} {
		args := strings.Fields("ctl " + line)
		piped := harness.RunProgram(t, env, "", harness.Muster, args...)
		var stderr bytes.Buffer
		r := harness.StartOnTerminal(t, env, &stderr, args...)
		if err := r.Wait(); err != nil || stderr.String() != want || piped.Stderr != "" {
			t.Errorf("%s: %v; stderr is %q on a terminal and %q otherwise", line, err, &stderr, piped.Stderr)
		}
		r.Await(t, "^"+regexp.QuoteMeta(piped.Stdout)+"$")
	}

	holder := harness.StartOnTerminal(t, env, nil, "ctl", "lock", "list")
	holder.Await(t, `run 'muster ctl explain lock'.\nHolding the lock "list" until Ctrl-C.\nlist/`)
	if err := holder.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
}
