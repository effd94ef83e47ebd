package cli

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
)

// If this environment variable is set, the test binary runs as muster instead of running tests.
const asProgram = "MUSTER_TEST_RUN_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		os.Exit(Run(os.Args))
	}
	program.HideProfiles()
	os.Exit(m.Run())
}

// command prepares to run muster under the given program name, in an empty directory. Its
// environment holds only PATH and the variables in env.
func command(t *testing.T, name string, env []string, args ...string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	link := filepath.Join(dir, name)
	if err := os.Symlink(self, link); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(link, args...)
	cmd.Dir = dir
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), asProgram + "=1"}, env...)
	return cmd
}

func TestExitCodesAndMessages(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for _, c := range []struct {
		name string
		args []string
		code int
		// The text expected in stdout, and the text expected in the single line of stderr.
		out, stage string
	}{
		{"muster", []string{"version"}, 0, "etcd Version: 3.7.3", ""},
		{"muster", []string{"version", "-w", "json"}, 0, `"etcd_version":"3.7.3"`, ""},
		{"muster", []string{"version", "-w", "yaml"}, 2, "", "must be simple or json"},
		{"muster", []string{"ctl", "version", "-w", "json"}, 0, `"api_version":"3.7"`, ""},
		{"muster", []string{"ctl", "version", "-w", "table"}, 0, "API version: 3.7\n", ""},
		{"muster", []string{"server", "--config", "absent.yaml"}, 2, "", "absent.yaml"},
		{"etcd", []string{"-config=absent.yaml"}, 2, "", "absent.yaml"},
		{"muster", []string{"agent", "--config-file", "absent.yaml"}, 1, "", "absent.yaml"},
		{"muster", []string{"agent", "status", "--config-file", "absent.yaml"}, 1, "", "absent.yaml"},
		{"muster", []string{"pki", "rotate", "--help"}, 0, "muster pki rotate", ""},
		{"muster", []string{"--version"}, 0, "muster Version: ", ""},
		{"muster", []string{"completion", "bash"}, 0, "bash completion", ""},
		{"muster", []string{"help", "server"}, 0, "--data-dir", ""},
		{"muster", []string{"get", "x"}, 2, "", "muster: unknown command \"get\" for \"muster\": client commands are subcommands of ctl; use 'muster ctl get'\n"},
		{"muster", []string{"put", "a", "b"}, 2, "", "'muster ctl put'\n"},
		{"muster", []string{"member", "list"}, 2, "", "'muster ctl member list'\n"},
		{"muster", []string{"agent", "-dev"}, 2, "", "run 'muster server'\n"},
		{"muster", []string{"kv", "put", "a", "b"}, 2, "", "muster: unknown command \"kv\" for \"muster\": this is a Consul command; the Muster equivalent is 'muster ctl put', 'get' and 'del'\n"},
		{"muster", []string{"--endpoints", "a:1", "get", "x"}, 2, "", "'muster ctl get'\n"},
		{"muster", []string{"--endpoints", "a:1"}, 2, "", "this flag belongs to 'muster ctl'\n"},
		{"muster", []string{"dns", "--ttl", "soon"}, 2, "", "expected a duration such as 5s"},
		{"etcd", []string{"--version"}, 0, "etcd Version: 3.7.3\n", ""},
		{"etcd", []string{"-version"}, 0, "etcd Version: 3.7.3\n", ""},
		{"muster", []string{"server", "--help"}, 0, "--data-dir", ""},
		{"muster", []string{"server", "--no-such"}, 2, "", "unknown flag: --no-such"},
		{"muster", []string{"server", "--listen-client-urls=https://127.0.0.1:1"}, 2, "", "needs a certificate: set --cert-file"},
		{"muster", []string{"server", "x"}, 2, "", `muster: unexpected argument "x": this command accepts only flags`},
		{"muster", []string{"serve"}, 2, "", "muster: unknown command \"serve\" for \"muster\": try 'muster server'\n"},
		{
			"muster",
			[]string{"pki", "isue", "client", "anne"},
			2, "",
			"muster: unknown command \"isue\" for \"muster pki\": try 'muster pki issue client'\n",
		},
		{"muster", []string{"pki", "issue", "member", "m1"}, 2, "", "see 'muster pki issue member --help'\n"},
		{"muster", []string{"pki", "issue"}, 0, "Issue a member's certificates", ""},
		{"muster", []string{"registrar", "run", "--name", "web"}, 2, "", "specify --name and --port"},
		{"muster", []string{"server", "--log-level=error", "--dns-zone=a..b", "--listen-peer-urls=http://127.0.0.1:0", "--listen-client-urls=http://127.0.0.1:0"}, 1, "", "is not a valid DNS label"},
		{"etcd", []string{"-heartbeat-interval", "x"}, 2, "", "heartbeat-interval"},
		{"etcd", []string{"grpc-proxy", "start", "--namespace=x"}, 1, "", "--namespace is not supported"},
		{"muster", []string{"grpc-proxy", "start", "--listen-addr=localhost:1", "--endpoints=127.0.0.1:1"}, 1, "", "would call itself"},
		{"etcd", []string{"gateway", "start", "--endpoints=nowhere"}, 1, "", "has no port; add one, as in nowhere:2379"},
		{"etcdutl", []string{"version"}, 0, "etcdutl version: 3.7.3\n", ""},
		{"etcdutl", []string{"defrag", "--data-dir=x"}, 0, "nothing to do", ""},
		{"etcdutl", []string{"migrate", "--data-dir=x", "--target-version=3.6"}, 1, "", "snapshot save"},
		{"etcdutl", []string{"snapshot", "status", "nowhere.db"}, 1, "", "nowhere.db"},
		{"muster", []string{"server", "--log-level=error", "--listen-peer-urls=http://127.0.0.1:0", "--listen-client-urls=http://" + taken.Addr().String()}, 1, "", "--listen-client-urls"},
	} {
		cmd := command(t, c.name, nil, c.args...)
		var out, errs bytes.Buffer
		cmd.Stdout, cmd.Stderr = &out, &errs
		err := cmd.Run()
		if cmd.ProcessState.ExitCode() != c.code || !strings.Contains(out.String(), c.out) || !strings.Contains(errs.String(), c.stage) {
			t.Errorf("%s %v: %v, stdout %q, stderr %q", c.name, c.args, err, out.String(), errs.String())
		}
		if c.stage != "" && strings.Count(errs.String(), "\n") != 1 {
			t.Errorf("%s %v: stderr has more than one line: %q", c.name, c.args, errs.String())
		}
	}
}

func TestErrorsDoNotRepeatAToken(t *testing.T) {
	token := enroll.NewToken(enroll.Sum(nil), enroll.Member, "", []string{"127.0.0.1:1"}).Encode()
	for _, line := range []string{"", "server", "agent", "pki", "server --heartbeat-interval", "ctl", "ctl token", "ctl token list", "ctl --dial-timeout", "ctl --api=2"} {
		out, err := command(t, "muster", nil, append(strings.Fields(line), token)...).CombinedOutput()
		if err == nil || bytes.Contains(out, []byte(token[60:70])) {
			t.Errorf("muster %s TOKEN: %v, %s", line, err, out)
		}
	}
}

func TestErrorsDoNotRepeatAPrivateKey(t *testing.T) {
	secret := strings.Repeat("Q7", 29)
	for _, line := range []string{"backup verify --from absent --identity", "backup verify", "backup status --from", "ctl", "ctl --dial-timeout", "ctl --api=2"} {
		out, err := command(t, "muster", nil, append(strings.Fields(line), "AGE-SECRET-KEY-1"+secret)...).CombinedOutput()
		if err == nil || bytes.Contains(out, []byte(secret[:10])) || strings.HasSuffix(line, "--identity") && !bytes.Contains(out, []byte("give the path")) {
			t.Errorf("muster %s KEY: %v, %s", line, err, out)
		}
	}
}

func TestCtlSupportsV2AndV3Syntax(t *testing.T) {
	for _, c := range []struct {
		name, env, args, says string
	}{
		{"etcdctl", "ETCDCTL_API=2", "--help", "exec-watch"},
		{"etcdctl", "ETCDCTL_API=", "--help", "compaction"},
		{"etcdctl", "ETCDCTL_API=2", "--api 3 --help", "compaction"},
		{"etcdctl", "ETCDCTL_API=3", "--endpoints a:1 -o json --api=2 --help", "exec-watch"},
		{"etcdctl", "ETCDCTL_API=3", "get k --api 2", "2 must come before the command"},
		{"muster", "MUSTERCTL_API=2", "ctl --version", "API version: 2"},
		{"muster", "ETCDCTL_API=3", "ctl --api 2 --help", "muster ctl --api 2 set"},
		{"muster", "ETCDCTL_API=4", "ctl get k", "the version must be 2 or 3"},
		{"muster", "ETCDCTL_API=2", "version", "muster Version"},
	} {
		if out, _ := command(t, c.name, []string{c.env}, strings.Fields(c.args)...).CombinedOutput(); !strings.Contains(string(out), c.says) {
			t.Errorf("%s %s %s doesn't say %q:\n%s", c.env, c.name, c.args, c.says, out)
		}
	}
}

func TestAMemberStartedAsEtcdStopsOnSIGTERM(t *testing.T) {
	cmd := command(t, "etcd", []string{"ETCD_VERIFY=all", "ETCD_UNSUPPORTED_ARCH=x"},
		"-listen-client-urls", "http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0", "--snapshot-count=100", "--dns-listen=")
	stderr, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Process.Kill()
	lines := bufio.NewScanner(stderr)
	var log []string
	ready := false
	for !ready && lines.Scan() {
		log = append(log, lines.Text())
		ready = strings.Contains(lines.Text(), `"msg":"ready to serve client requests"`)
	}
	if !ready {
		t.Fatalf("never ready:\n%s", strings.Join(log, "\n"))
	}
	if all := strings.Join(log, "\n"); !strings.Contains(all, "unrecognized environment variable ETCD_VERIFY") {
		t.Errorf("no warning about ETCD_VERIFY:\n%s", all)
	}
	if _, err := os.Stat(filepath.Join(cmd.Dir, "default.etcd")); err != nil {
		t.Errorf("the data directory: %v", err)
	}
	start := time.Now()
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	rest, _ := io.ReadAll(stderr)
	// Like etcd, the process dies from the signal, which a shell reports as 143.
	err = cmd.Wait()
	if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || status.Signal() != syscall.SIGTERM {
		t.Errorf("%v\n%s", err, rest)
	}
	// Supervisors expect an exit within 1.5 s, but a loaded machine or the race detector may need
	// longer.
	if took := time.Since(start); took > 10*time.Second {
		t.Errorf("stopping took %v", took)
	}
}

func TestEachCommandHasAManualPage(t *testing.T) {
	dir := t.TempDir()
	if out, err := command(t, "muster", nil, "man", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for page, wants := range map[string][]string{
		"muster":         {"muster\\-server", "muster\\-ctl"},
		"muster-server":  {".SH NAME\nmuster\\-server \\- Run a cluster member\n", "\\-\\-data\\-dir"},
		"muster-ctl-put": {"muster\\ ctl\\ put", "\\-\\-prev\\-kv", "muster ctl put greeting hello"},
	} {
		text, err := os.ReadFile(filepath.Join(dir, page+".1"))
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range wants {
			if !strings.Contains(string(text), strings.ReplaceAll(want, "\\ ", " ")) {
				t.Errorf("%s(1) lacks %q", page, want)
			}
		}
	}
	if testing.Short() {
		return
	}
	groff := prereq.Program(t, "groff")
	pages, err := filepath.Glob(filepath.Join(dir, "*.1"))
	if err != nil {
		t.Fatal(err)
	}
	// These are the options of `man --warnings` at 100 columns, but one process formats all pages.
	// Check the output, because groff exits successfully after a warning.
	cmd := exec.Command(groff, append([]string{"-k", "-t", "-man", "-Tutf8", "-wmac", "-rLL=97n", "-z"}, pages...)...)
	cmd.Env = append(os.Environ(), "LC_ALL=C.UTF-8")
	var complaints bytes.Buffer
	cmd.Stderr = &complaints
	if err := cmd.Run(); err != nil || complaints.Len() > 0 {
		t.Errorf("groff: %v\n%s", err, complaints.String())
	}
}
