package members

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/coreos/go-systemd/v22/unit"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

const unitDir = "../../../../deploy/systemd"

// supervised is a unit's command, run as systemd would run it, with the unit's environment and a
// notification socket.
type supervised struct {
	*harness.Process
	socket *net.UnixConn
	all    bool // NotifyAccess=all: accept notifications from any process of the unit
}

// startUnit runs a systemd unit, given as the text of its unit file. The "environment" argument is
// the content of the unit's environment files. The remaining arguments are pairs of old and new
// strings to replace in the unit file, as for strings.NewReplacer.
func startUnit(t *testing.T, text, environment string, replace ...string) supervised {
	t.Helper()
	options, err := unit.DeserializeOptions(strings.NewReader(strings.NewReplacer(replace...).Replace(text)))
	if err != nil {
		t.Fatal(err)
	}
	variables := map[string]string{}
	set := func(line string) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok && !strings.HasPrefix(name, "#") {
			variables[name] = strings.Trim(value, `"`)
		}
	}
	var command, kind string
	var all bool
	for _, o := range options {
		switch o.Name {
		case "Environment":
			set(o.Value)
		case "ExecStart":
			command = o.Value
		case "Type":
			kind = o.Value
		case "NotifyAccess":
			all = o.Value == "all"
		}
	}
	if kind != "notify" || command == "" {
		t.Fatalf("the unit has changed:\n%s", text)
	}
	for line := range strings.Lines(strings.NewReplacer(replace...).Replace(environment)) {
		set(line)
	}
	path := filepath.Join(t.TempDir(), "notify")
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	raw, err := socket.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var passed error
	if err := errors.Join(raw.Control(func(fd uintptr) { passed = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_PASSCRED, 1) }), passed); err != nil {
		t.Fatal(err)
	}
	env := []string{"NOTIFY_SOCKET=" + path, "WATCHDOG_USEC=300000"}
	for name, value := range variables {
		env = append(env, name+"="+value)
	}
	// Run the command through a shell, to approximate how systemd expands quotes and variables.
	return supervised{harness.Start(t, program.NewOutput(), "", env, "/bin/bash", "-c", "exec "+command), socket, all}
}

// awaitNotify waits until the process sends the given systemd notification.
func (s supervised) awaitNotify(t *testing.T, want string) {
	t.Helper()
	if err := s.socket.SetReadDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 4096)
	for {
		n, who, err := s.read(buf)
		if err == nil && who != s.Cmd.Process.Pid && !s.all {
			continue
		}
		got := string(buf[:n])
		if got == want {
			return
		}
		if err != nil || got != "WATCHDOG=1" && !strings.HasPrefix(got, "FDSTORE=1\n") && !strings.HasPrefix(got, "STATUS=") {
			t.Fatalf("got notification %q, %v; want %q; process output:\n%s", got, err, want, harness.Tail(s.Log()))
		}
	}
}

// read reads one notification and returns its length and the sender's PID, as reported by the
// kernel.
func (s supervised) read(buf []byte) (n, pid int, err error) {
	about := make([]byte, syscall.CmsgSpace(syscall.SizeofUcred))
	n, size, _, _, err := s.socket.ReadMsgUnix(buf, about)
	if err != nil {
		return n, 0, err
	}
	told, err := syscall.ParseSocketControlMessage(about[:size])
	if err != nil || len(told) != 1 {
		return n, 0, errors.Join(err, errors.New("the sender is unknown"))
	}
	sender, err := syscall.ParseUnixCredentials(&told[0])
	if err != nil {
		return n, 0, err
	}
	return n, int(sender.Pid), nil
}

// stop ends the process as systemctl does.
func (s supervised) stop(t *testing.T) {
	t.Helper()
	s.Signal(t, syscall.SIGTERM)
	s.awaitNotify(t, "STOPPING=1")
	s.Wait(t, harness.WaitTimeout)
}

func TestSystemdUnitsNotifyReadyWatchdogAndStopping(t *testing.T) {
	slot.Parallel(t)
	client, peer, dns, apart := harness.FreePort(t), harness.FreePort(t), harness.FreePort(t), harness.FreePort(t)
	s := startUnit(t, harness.ReadFile(t, unitDir+"/muster.service"), "MUSTER_DNS_LISTEN="+dns+
		"\nMUSTER_LISTEN_CLIENT_URLS=http://"+client+"\nMUSTER_LISTEN_PEER_URLS=http://"+peer,
		"/usr/bin/muster", harness.Muster, "/var/lib/muster", t.TempDir())
	s.awaitNotify(t, "READY=1")
	r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+client, "endpoint", "health")
	if r.Code != 0 {
		t.Errorf("ready, but %+v", r)
	}
	s.awaitNotify(t, "WATCHDOG=1")

	answers := startUnit(t, harness.ReadFile(t, unitDir+"/muster-dns.service"),
		"MUSTER_DNS_FLAGS=--listen="+apart+" --endpoints="+client, "/usr/bin/muster", harness.Muster)
	answers.awaitNotify(t, "READY=1")
	config := filepath.Join(t.TempDir(), "registrar.yaml")
	if err := os.WriteFile(config, []byte("store: {endpoints: ['"+client+"']}\ndrain: {delay: 0s}\nservices: [{name: web, addr: 10.0.0.7, ports: {http: 80}}]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	registers := startUnit(t, harness.ReadFile(t, unitDir+"/muster-registrar.service"), "", "/usr/bin/muster",
		harness.Muster, "/etc/muster/registrar.yaml", config)
	registers.awaitNotify(t, "READY=1")
	harness.Eventually(t, "the standalone DNS server resolves the registered service", func() bool {
		records, _ := harness.QuerySRV(apart, "web.default.svc.muster.internal.")
		return records > 0
	})
	registers.stop(t)
	answers.stop(t)
	s.stop(t)
}

// sidecarGuideUnit returns the unit from docs/guides/sidecar.md.
func sidecarGuideUnit(t *testing.T) string {
	t.Helper()
	_, text, _ := strings.Cut(harness.ReadFile(t, "../../../../docs/guides/sidecar.md"), "```ini\n")
	text, _, found := strings.Cut(text, "```")
	if !found {
		t.Fatal("docs/guides/sidecar.md has no unit")
	}
	return text
}

// The test runs the sidecar guide's unit for a program that notifies, with `muster dns` as that
// program. The readiness notification therefore comes from a child of the unit's main process.
func TestCommandUnderRegistrarNotifiesSystemd(t *testing.T) {
	slot.Parallel(t)
	client, dns := harness.FreePort(t), harness.FreePort(t)
	member := startUnit(t, harness.ReadFile(t, unitDir+"/muster.service"), "MUSTER_DNS_LISTEN="+harness.FreePort(t)+
		"\nMUSTER_LISTEN_CLIENT_URLS=http://"+client+"\nMUSTER_LISTEN_PEER_URLS=http://"+harness.FreePort(t),
		"/usr/bin/muster", harness.Muster, "/var/lib/muster", t.TempDir())
	member.awaitNotify(t, "READY=1")
	bin := t.TempDir()
	must.Do(t, program.WriteScript(filepath.Join(bin, "systemctl"), "#!/bin/sh\necho NotifyAccess=all"))
	environment := "MUSTER_ENDPOINTS=" + client + "\nINVOCATION_ID=\nPATH=" + bin
	s := startUnit(t, sidecarGuideUnit(t), environment, "/usr/bin/muster", harness.Muster,
		"Type=notify", "Type=notify\nNotifyAccess=all", "/var/lib/muster-registrar", t.TempDir(),
		"/usr/bin/web --listen :8080", harness.Muster+" dns --endpoints "+client+" --listen "+dns,
		"--check http:/", "--check tcp:"+dns, " -- ", " --drain-delay 0s -- ")
	s.awaitNotify(t, "READY=1")
	harness.AwaitAnswer(t, dns, "web.svc.muster.internal.", 1)
	s.stop(t)
	member.stop(t)
}

func TestSystemdUnitsAndSettingsAreValid(t *testing.T) {
	slot.Parallel(t)
	for command, files := range map[string][]string{"server": {"server.env", "muster.service"}, "link": {"link.env"}, "backup run": {"backup.env"}} {
		help := harness.RunProgram(t, nil, "", harness.Muster, strings.Fields(command+" --help")...).Stdout
		for _, file := range files {
			for _, v := range regexp.MustCompile(`(?m)^(?:#|Environment=)?MUSTER_([A-Z_]+)=`).FindAllStringSubmatch(
				harness.ReadFile(t, unitDir+"/"+file), -1) {
				// Tokens have variables, but no flags.
				if flag := "--" + strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(strings.TrimPrefix(v[1], "LINK_"), "BACKUP_"), "_", "-")) + " "; !strings.Contains(help, flag) && !strings.Contains(help, "$MUSTER_"+v[1]) {
					t.Errorf("%s: MUSTER_%s does not correspond to a flag", file, v[1])
				}
			}
		}
	}
	analyze := prereq.Program(t, "systemd-analyze")
	units, err := filepath.Glob(unitDir + "/*.service")
	if err != nil || len(units) != 9 {
		t.Fatalf("units: %v, %v", units, err)
	}
	for _, path := range units {
		name, text := strings.Replace(filepath.Base(path), "@", "@us", 1), harness.ReadFile(t, path)
		verifyUnit(t, analyze, name, text)
		if hidden := strings.Contains(text, "\nInaccessiblePaths=-/var/lib/muster "); hidden == (name == "muster.service") {
			t.Errorf("%s: the member's directory is inaccessible = %t", name, hidden)
		}
		if hidden := strings.Contains(text, "\nInaccessiblePaths=-/var/lib/muster-backup "); hidden == (name == "muster.service" || name == "muster-backup.service") {
			t.Errorf("%s: the backup runner's directory is inaccessible = %t", name, hidden)
		}
	}
	verifyUnit(t, analyze, "web.service", sidecarGuideUnit(t))
}

func TestTheMembersUnitWaitsForTheDiskOfItsDataDirectory(t *testing.T) {
	slot.Parallel(t)
	unit := harness.ReadFile(t, unitDir+"/muster.service")
	dir := regexp.MustCompile(`\nEnvironment=MUSTER_DATA_DIR=(.*)`).FindStringSubmatch(unit)[1]
	harness.WantText(t, unit, "\nRequiresMountsFor="+dir+"\n")
}

func verifyUnit(t *testing.T, analyze, name, text string) {
	t.Helper()
	// systemd-analyze requires the unit's executable to exist.
	copied := filepath.Join(t.TempDir(), name)
	err := os.WriteFile(copied, []byte(strings.ReplaceAll(text, "/usr/bin/muster", harness.Muster)), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	// For an unknown key, systemd-analyze prints a warning but exits with 0. Check both the output
	// and the exit code.
	if r := harness.RunProgram(t, nil, "", analyze, "verify", "--man=no", copied); r.Code != 0 ||
		r.Stdout+r.Stderr != "" {
		t.Errorf("systemd-analyze verify: %+v", r)
	}
	if name == "web.service" {
		return // sandboxing this unit is up to the user
	}
	r := harness.RunProgram(t, nil, "", analyze, "security", "--offline=true", "--no-pager", copied)
	if !regexp.MustCompile(`Overall exposure level for \S+ [\d.]+ (OK|SAFE|PERFECT)`).MatchString(r.Stdout) {
		t.Errorf("systemd-analyze security: %s%s", r.Stdout, r.Stderr)
	}
}

// The unit and settings are those that distributions and tutorials use for etcd. Only addresses and
// directories are changed.
func TestEtcdsOwnSystemdUnitAndSettingsStartMuster(t *testing.T) {
	slot.Parallel(t)
	dir := t.TempDir()
	if err := os.Symlink(harness.Muster, filepath.Join(dir, "etcd")); err != nil {
		t.Fatal(err)
	}
	client, peer := harness.FreePort(t), harness.FreePort(t)
	s := startUnit(t, harness.ReadFile(t, "testdata/etcd.service"), harness.ReadFile(t, "testdata/etcd.conf"),
		"/usr/bin/etcd", filepath.Join(dir, "etcd"), "/var/lib/etcd", dir, "localhost:2379", client, "localhost:2380", peer)
	s.awaitNotify(t, "READY=1")
	r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+client, "put", "k", "v")
	if r.Stdout != "OK\n" {
		t.Errorf("put: %+v", r)
	}
	if _, err := os.Stat(filepath.Join(dir, "default.etcd")); err != nil {
		t.Errorf("the data is not in the directory that etcd.conf sets: %v", err)
	}
	s.stop(t)
}
