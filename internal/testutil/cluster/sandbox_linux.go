package cluster

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// sandboxEnv holds the name of the test for which a process was started by Sandbox or
// runInSandbox.
const sandboxEnv = "MUSTERTEST_SANDBOX"

func inSandbox(t *testing.T) bool { return os.Getenv(sandboxEnv) == t.Name() }

// rerun returns the command line and environment that run only the test t in a new process. The
// process inherits the test's own flags, and uses the given binary instead of building one.
func rerun(t *testing.T, binary string) (command, env []string) {
	t.Helper()
	self, err := os.Executable()
	check(t, err)
	command = []string{self, "-test.run=^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"}
	if deadline, ok := t.Deadline(); ok {
		// Time out first, so that the stacks that are printed are those of the sandbox.
		command = append(command, fmt.Sprint("-test.timeout=", time.Until(deadline)*9/10))
	}
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") {
			command = append(command, fmt.Sprintf("-%s=%s", f.Name, f.Value))
		}
	})

	dir := t.TempDir()
	log := filepath.Join(dir, "inputs")
	t.Cleanup(func() { repeatReads(log) })
	env = append(os.Environ(), sandboxEnv+"="+t.Name(), BinaryEnv+"="+binary, slot.DirEnv+"="+dir)
	return append(command, "-test.testlogfile="+log), env
}

// repeatReads consults the files and variables that a child test has recorded in its log. Go's test
// cache sees only what the first process reads.
func repeatReads(log string) {
	text, _ := os.ReadFile(log) // it is missing only if the test has failed or been skipped
	for line := range strings.SplitSeq(string(text), "\n") {
		switch operation, name, _ := strings.Cut(line, " "); operation {
		case "getenv":
			os.Getenv(name)
		case "open", "stat":
			_, _ = os.Stat(name) // a missing file is an input too
		}
	}
}

// Sandbox runs the test again, with the additional flags in args, in a child process with new PID,
// mount and network namespaces. It returns true in the child, which has an empty /run, and false in
// the parent once the child has passed. The child's output appears as it is printed.
//
// The child is process 1 in its namespace. No matter how it exits, the kernel kills its children
// and removes its devices, mounts and namespaces.
func Sandbox(t *testing.T, args ...string) bool {
	t.Helper()
	if inSandbox(t) {
		check(t, setUpMounts())
		return true
	}
	prereq.Namespaces(t)
	binary, err := Build(t.TempDir())
	check(t, err)
	command, env := rerun(t, binary)
	cmd := exec.Command(command[0], append(command[1:], args...)...)
	cmd.Env, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = env, os.Stdout, os.Stderr, program.WithParent()
	if testing.Verbose() {
		// With -json, go test would attribute plain output to whichever parallel test spoke last.
		cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	}
	cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWNET
	if os.Getuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	err = cmd.Start()
	if errors.Is(err, syscall.EPERM) {
		prereq.Missing(t, "no permission to create namespaces", prereq.AsRoot)
	}
	check(t, err)
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for {
		select {
		case s := <-signals: // forward the signal, so that the child cleans up and exits
			_ = cmd.Process.Signal(s)
		case err := <-ended:
			if err != nil {
				t.Fatalf("in the sandbox: %v", err)
			}
			return false
		}
	}
}

// setUpMounts gives the sandbox private mounts.
func setUpMounts() error {
	return errors.Join(
		os.NewSyscallError("make mounts private", unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")),
		os.NewSyscallError("mount /proc", unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "")),
		os.NewSyscallError("mount /run", unix.Mount("tmpfs", "/run", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "size=1m")),
		os.Mkdir("/run/netns", 0o755),
	)
}

// runInSandbox runs the test again in a process that is root in new user and network namespaces,
// and reports its result. It needs fewer privileges than Sandbox.
func runInSandbox(t *testing.T, binary string) {
	t.Helper()
	prereq.Namespaces(t)
	prereq.Programs(t, "curl", "dig", "jq") // most scripts on the hosts use these
	command, env := rerun(t, binary)
	cmd := exec.Command("unshare", slices.Concat([]string{"-rn"}, command, []string{"-test.v"})...)
	cmd.Env = env
	cmd.SysProcAttr = program.WithParent()
	out, err := cmd.CombinedOutput()
	// The prefix keeps go test from taking the lines for results of its own.
	t.Log("in the sandbox:\n| " + strings.ReplaceAll(strings.TrimSpace(string(out)), "\n", "\n| "))
	switch {
	case err != nil:
		t.Fatalf("the test failed in its sandbox: %v", err)
	case strings.Contains(string(out), "--- SKIP: "+t.Name()+" "):
		t.SkipNow()
	case !strings.Contains(string(out), "--- PASS: "+t.Name()+" "):
		t.Fatal("the test did not run in its sandbox; its name must be the same in each run")
	}
}

// mustRun runs a program outside the hosts, and fails the test unless it succeeds.
func mustRun(t *testing.T, name string, args ...string) {
	t.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %q: %v\n%s", name, args, err, program.Tail(string(out)))
	}
}

// quote returns s as one word of a shell command.
func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
