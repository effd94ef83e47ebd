// Package prereq checks what a test needs besides Go, make, bash and git.
//
// A missing prerequisite skips the test, and `make test` ends by counting such tests. If the
// variable [RequiredEnv] is set, as it is in CI and by the long proofs, the test fails instead, so
// that lost coverage is noticed.
package prereq

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

// RequiredEnv names the environment variable that turns a missing prerequisite into a failure.
const RequiredEnv = "MUSTERTEST_REQUIRE_ALL"

// A report of a missing prerequisite is one line: the marker, the reason, the separator and the
// remedy.
const (
	marker    = "missing prerequisite: "
	separator = "; remedy: "
)

// AsRoot is the remedy for a missing privilege.
const AsRoot = "run the tests as root with all capabilities, on a disposable machine"

const installEcosystem = "run `make deps FOR=ecosystem`"

// basicPrograms lists what `make deps` installs.
var basicPrograms = []string{
	"age-keygen", "curl", "dig", "dnsmasq", "groff", "hostname", "ip", "jq", "minio", "python3", "sqlite3", "strace",
}

// Missing ends the test because of a missing prerequisite. The reason is a short phrase such as
// "no IPv6", and the remedy an instruction.
func Missing(tb testing.TB, reason, remedy string) {
	tb.Helper()
	report := marker + reason + separator + remedy
	if os.Getenv(RequiredEnv) != "" {
		tb.Fatal(report)
	}
	tb.Skip(report)
}

// Parse finds the report of [Missing] in a line of a test's output.
func Parse(line string) (reason, remedy string, ok bool) {
	_, report, _ := strings.Cut(line, marker)
	return strings.Cut(strings.TrimSpace(report), separator)
}

// Program returns the path of a program in PATH. The name may also be a path.
func Program(tb testing.TB, name string) string {
	tb.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		remedy := installEcosystem
		if slices.Contains(basicPrograms, name) {
			remedy = "run `make deps`"
		}
		Missing(tb, "no "+name, remedy)
	}
	return path
}

// Programs requires programs that a test's scripts look up in PATH.
func Programs(tb testing.TB, names ...string) {
	tb.Helper()
	for _, name := range names {
		Program(tb, name)
	}
}

// Installed returns the absolute path of a program that `make deps` puts into the repository's
// directory bin, such as "consul/bin/consul". A program of the same name in PATH may stand in.
func Installed(tb testing.TB, path string) string {
	tb.Helper()
	if own, err := exec.LookPath(filepath.Join(repository(tb), "bin", path)); err == nil {
		return own
	}
	return Program(tb, filepath.Base(path))
}

// OldEtcdctl returns the path of an etcdctl that still has the v2 API and restores snapshots, as
// Debian's does.
func OldEtcdctl(tb testing.TB) string {
	tb.Helper()
	version, _ := exec.Command("etcdctl", "version").Output() // empty if there is none
	if !regexp.MustCompile(`version: 3\.[45]\.`).Match(version) {
		Missing(tb, "no etcdctl 3.4 or 3.5", installEcosystem)
	}
	return Program(tb, "etcdctl")
}

// Strace returns the path of an strace that may attach to a process that it has not started.
func Strace(tb testing.TB) string {
	tb.Helper()
	path := Program(tb, "strace")
	// Opening this process's memory needs the same permission as attaching to it.
	if exec.Command(path, "sh", "-c", fmt.Sprintf(": < /proc/%d/mem", os.Getpid())).Run() != nil {
		Missing(tb, "no permission to trace", AsRoot)
	}
	return path
}

// File returns the last path that matches the pattern of a third-party package's file.
func File(tb testing.TB, pattern string) string {
	tb.Helper()
	found, err := filepath.Glob(pattern)
	if err != nil {
		tb.Fatal(err)
	}
	if len(found) == 0 {
		tb.Logf("nothing matches %s", pattern)
		Missing(tb, "no third-party libraries", installEcosystem)
	}
	return found[len(found)-1]
}

// Root requires the test to run as root.
func Root(tb testing.TB) {
	tb.Helper()
	if os.Geteuid() != 0 {
		Missing(tb, "not root", AsRoot)
	}
	if os.Chown(tb.TempDir(), 1, 1) != nil { // as in a container without capabilities
		Missing(tb, "no permission to change owners", AsRoot)
	}
}

// Loopback requires that ip, a loopback address, belongs to this machine. Linux has all of
// 127.0.0.0/8, but macOS only 127.0.0.1.
func Loopback(tb testing.TB, ip string) {
	tb.Helper()
	conn, err := net.ListenPacket("udp", net.JoinHostPort(ip, "0"))
	switch {
	case err == nil:
		_ = conn.Close() // nothing was sent
	case strings.Contains(ip, ":"):
		Missing(tb, "no IPv6", "enable IPv6 on the loopback interface")
	default:
		Missing(tb, "no second loopback address", "use Linux, whose loopback interface has all of 127.0.0.0/8")
	}
}

// Some systems create a user namespace but deny its root all privileges, so the probe mounts.
var canUnshare = sync.OnceValue(func() bool {
	return exec.Command("unshare", "-rnpf", "--mount-proc", "true").Run() == nil
})

// Namespaces requires that `unshare -r` can create network, mount and PID namespaces, and that the
// programs ip and hostname can configure them.
func Namespaces(tb testing.TB) {
	tb.Helper()
	if !canUnshare() {
		Missing(tb, "no user namespaces", "use a Linux system on which `unshare -rnpf --mount-proc true` succeeds")
	}
	// In a user namespace, root loses its access to other users' files.
	if exec.Command("unshare", "-r", "test", "-w", repository(tb)).Run() != nil {
		Missing(tb, "another user's clone", "run the tests in a clone of your own")
	}
	Programs(tb, "hostname", "ip")
}

// LastRelease returns the commit of the last release, and requires it in the repository's history.
func LastRelease(tb testing.TB) string {
	tb.Helper()
	text, err := os.ReadFile(filepath.Join(repository(tb), ".ci", "last-release"))
	if err != nil {
		tb.Fatal(err)
	}
	commit := strings.TrimSpace(string(text))
	requireCommit(tb, commit)
	return commit
}

func requireCommit(tb testing.TB, hash string) {
	tb.Helper()
	if exec.Command("git", "cat-file", "-e", hash+"^{commit}").Run() != nil {
		Missing(tb, "no Git history", "run `git fetch --unshallow`")
	}
}

// repository returns the root of the repository that contains the working directory.
func repository(tb testing.TB) string {
	tb.Helper()
	dir, err := os.Getwd()
	if err != nil {
		tb.Fatal(err)
	}

	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, ".ci", "install")); err == nil {
			return dir
		}
	}
	tb.Fatal("the working directory is outside the repository")
	return ""
}
