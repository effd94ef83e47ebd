package members

import (
	"os"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// refuses runs a command that must fail with a text in its error.
func refuses(t *testing.T, sh *paste.Shell, command, want string) {
	t.Helper()
	if out, err := sh.Try(t, command+" 2>&1"); err == nil || !strings.Contains(out, want) {
		t.Errorf("%s: got %v; want %q in:\n%s", command, err, want, out)
	}
}

func TestAMemberWithAMistypedDataDirFindsItsDataAfterTheRemedy(t *testing.T) {
	slot.Parallel(t)
	sh, addr := paste.NewShell(t, harness.Muster), harness.FreePort(t)
	server := "muster server --config-file m.yaml --dns-listen= --listen-client-urls http://" + addr +
		" --listen-peer-urls http://" + harness.FreePort(t)
	// serve starts the member, runs a command of ctl, and stops the member.
	serve := func(settings, command string) string {
		return sh.Run(t, settings+" "+server+" >/dev/null 2>&1 & muster ctl --command-timeout 60s --endpoints "+addr+
			" "+command+"; kill $!; wait $! 2>/dev/null; true")
	}
	serve(": >m.yaml; MUSTER_DATA_DIR=data", "put k hello")

	for _, c := range []struct{ mistake, remedy, corrected string }{
		{"MUSTER_DATADIR=data", "rename it to MUSTER_DATA_DIR", "MUSTER_DATA_DIR=data"},
		{"ETCD_DATA_DIR='data # fast'", "put the comment on its own line", "# fast\nETCD_DATA_DIR=data"},
		{"echo 'data-dir: “data”' >m.yaml;", "remove the quotes", "echo 'data-dir: data' >m.yaml;"},
	} {
		const list = "ls -AlR --full-time -I m.yaml"
		before := sh.Run(t, list)
		refuses(t, sh, c.mistake+" timeout 20 "+server, c.remedy)
		refuses(t, sh, c.mistake+" muster server validate --config-file m.yaml", c.remedy)
		if after := sh.Run(t, list); after != before {
			t.Errorf("%s changed the files from\n%s\nto\n%s", c.mistake, before, after)
		}
		if got := serve(c.corrected, "get k"); !strings.Contains(got, "hello") {
			t.Errorf("%s: got %q", c.corrected, got)
		}
	}
}

func TestEveryProgramRefusesMistypedSettings(t *testing.T) {
	slot.Parallel(t)
	sh, addr := paste.NewShell(t, harness.Muster), harness.StartCluster(t, 1).Members[0].Client
	const run = " timeout 20 muster "
	apply := func(roles string) string {
		return "printf 'version: 1\\nroles: {r: " + roles + "}\\nend: true' |" + run + "ctl apply - --endpoints " + addr
	}
	for command, want := range map[string]string{
		"ETCDCTL_ENDPOINT=" + addr + run + "ctl get k":                         "rename it to ETCDCTL_ENDPOINTS",
		"MUSTER_ENDPOINT=" + addr + run + "ctl get k":                          "rename it to MUSTER_ENDPOINTS",
		"ETCDCTL_USERNAM=a" + run + "ctl --api 2 --endpoints " + addr + " ls":  "rename it to ETCDCTL_USERNAME",
		"MUSTER_ENDPOINT=" + addr + run + "agent validate --service web":       "rename it to MUSTER_ENDPOINTS",
		"MUSTER_LOGLEVEL=warn" + run + "dns --endpoints " + addr:               "rename it to MUSTER_LOG_LEVEL",
		"MUSTER_LINK_DATADIR=d" + run + "link eu --endpoints " + addr:          "rename it to MUSTER_LINK_DATA_DIR",
		"MUSTER_BACKUP_TO='b # disk'" + run + "backup run --endpoints " + addr: "ends in a comment",

		"MUSTER_LOGLEVEL=warn" + run + "registrar run --name w --worker --endpoints " + addr: "MUSTER_LOG_LEVEL",

		run + "server validate --data-dir 'd # disk'":             "--data-dir ends in a comment",
		run + "server validate --name 'm1 # first'":               "--name ends in a comment",
		run + "agent validate --data-dir 'd # disk'":              "--data-dir ends in a comment",
		run + "backup run --to 'b # disk' --endpoints " + addr:    "--to ends in a comment",
		run + "link eu --data-dir 'd # disk' --endpoints " + addr: "--data-dir ends in a comment",

		run + "server validate --init 127.0.0.1 --admin-profile 'p # c'": "--admin-profile ends in a comment",

		run + "registrar run --name w --worker --data-dir 'd # c' --endpoints " + addr: "--data-dir ends in a comment",
		run + "registrar run --name w --worker --node 'h # c' --endpoints " + addr:     "--node ends in a comment",
		run + "registrar run --name 'w # c' --worker --endpoints " + addr:              "remove the comment\n",

		"echo 'pin: web，db' >a.yaml;" + run + "agent validate a.yaml":                           "full-width comma",
		"echo 'services: [{name: “w”}]' >r;" + run + "registrar --config r --endpoints " + addr: "typographic",

		apply("{read: [/a/，/b/]}"):                                       "full-width comma",
		apply("{permissions: [{type: read, key: “/a/”, prefix: true}]}"): "typographic quote",
	} {
		refuses(t, sh, command, want)
	}

	for _, daemon := range []string{"agent", "registrar run --name w --worker", "gateway start", "grpc-proxy start"} {
		supervised := "NOTIFY_SOCKET=$PWD/none MUSTER_ENDPOINT=" + addr + run + daemon
		if got := sh.Run(t, supervised+" 2>/dev/null || echo $?"); strings.TrimSpace(got) != "78" {
			t.Errorf("%s exited with %q under systemd; want 78", daemon, got)
		}
	}

	sh.Run(t, "mkdir 'd # disk' && muster agent validate --data-dir 'd # disk'")
	sh.Run(t, "ETCDCTL_ENDPOINTS="+addr+" muster ctl get k")
	sh.Run(t, "MUSTER_KEYS=http://"+addr+" MUSTER_ENDPOINT=x muster agent validate --endpoints "+addr)
	sh.Run(t, "ln -s "+harness.Muster+" etcdctl; ETCDCTL_DIALTIMEOUT=1s ./etcdctl get k --endpoints "+addr)
}

func TestArgumentsAreNotDroppedOrReinterpreted(t *testing.T) {
	slot.Parallel(t)
	sh, addr := paste.NewShell(t, harness.Muster), harness.StartCluster(t, 1).Members[0].Client
	run := "ETCDCTL_ENDPOINTS=" + addr + " timeout 20 "
	for command, want := range map[string]string{
		"ctl queue put q </dev/null":                "standard input is empty",
		"ctl topic publish t </dev/null":            "standard input is empty",
		"ctl topic subscribe t --cursor ''":         "--cursor is empty",
		"registrar run --name w --worker --tag a,b": "use --tag a --tag b",

		"registrar run --name w --worker --tag 'a, b c,'": "use --tag a --tag 'b c'\n",
	} {
		refuses(t, sh, run+"muster "+command, want)
	}
	if got := sh.Run(t, run+`muster ctl topic publish t ""`); strings.TrimSpace(got) != "1" {
		t.Errorf("the empty message is number %q; want 1", got)
	}

	const show = "muster ctl get e/ --prefix --print-value-only"
	got := sh.Run(t, run+"muster ctl elect e -- "+show)
	if !strings.Contains(got, harness.Must[string](t)(os.Hostname())) {
		t.Errorf("the command printed %q; want the host's name", got)
	}
	sh.Run(t, "ln -s "+harness.Muster+" etcdctl")
	sh.Start(t, "./etcdctl --endpoints "+addr+" elect f -- my-value").Await(t, harness.WaitTimeout, "my-value")
	sh.Start(t, "muster ctl --endpoints "+addr+" elect g -- -my-value").Await(t, harness.WaitTimeout, "-my-value")
}
