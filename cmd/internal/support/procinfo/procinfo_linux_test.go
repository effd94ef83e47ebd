package procinfo

import (
	"bufio"
	"errors"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/poll"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// startPython runs setup and then repeats step until the test ends. It returns the process's ID.
func startPython(t *testing.T, setup, step string) int {
	t.Helper()
	code := "import signal as s\n" + setup + "\nprint(flush=True)\nwhile True: " + step
	cmd := exec.CommandContext(t.Context(), prereq.Program(t, "python3"), "-c", code)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // it is killed

	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	return cmd.Process.Pid
}

func TestAProcessThatKeepsEnteringSigwaitHandlesItsSignal(t *testing.T) {
	pid := startPython(t, "s.pthread_sigmask(s.SIG_BLOCK, [s.SIGUSR1])", "s.sigtimedwait([s.SIGUSR1], 0.0001)")
	for i := range 2000 {
		if p, _ := Read(pid); !p.Handles(syscall.SIGUSR1) {
			t.Fatalf("the wait was missed at attempt %d", i)
		}
	}
}

func TestBusyAndSleepingProcessesHandleWhatTheyBlock(t *testing.T) {
	for _, step := range []string{"s.pause()", "pass"} {
		p, _ := Read(startPython(t, "s.pthread_sigmask(s.SIG_BLOCK, [s.SIGUSR1])", step))
		if blocked, other := p.Handles(syscall.SIGUSR1), p.Handles(syscall.SIGUSR2); !blocked || other {
			t.Errorf("%s: got %v for the blocked signal and %v for another, want true and false", step, blocked, other)
		}
	}
}

func TestAProcessThatBlocksSignalsToStartOthersHandlesNone(t *testing.T) {
	pid := startPython(t, "import os", "os.waitpid(os.posix_spawnp('sleep', ['sleep', '0.001'], os.environ), 0)")
	for i := range 500 {
		if p, _ := Read(pid); p.Handles(syscall.SIGUSR1) {
			t.Fatalf("the process was taken for a handler at attempt %d", i)
		}
	}
}

// HAProxy's master does this while it executes itself again, at its start and at each reload.
func TestAProcessThatInstallsAHandlerAfterItWasReadHandlesTheSignal(t *testing.T) {
	pid := startPython(t, "s.pthread_sigmask(s.SIG_BLOCK, [s.SIGUSR1, s.SIGHUP])",
		"s.sigwait([s.SIGHUP]); s.signal(s.SIGUSR1, print); s.pthread_sigmask(s.SIG_SETMASK, []); s.pause()")
	before, _ := Read(pid)
	if err := syscall.Kill(pid, syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	err := poll.Every(time.Minute, time.Millisecond, func() error {
		if now, _ := Read(pid); now.blocked != 0 || !now.Catches(syscall.SIGUSR1) {
			return errors.New("the process has no handler, or still blocks the signal")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	if !before.Handles(syscall.SIGUSR1) {
		t.Error("the new handler was missed")
	}
}

func TestAProcessKeepsItsNameWhileItExecutesItself(t *testing.T) {
	const script = `exec sh -c "$0" "$0"`
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script, script)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // it is killed

	for i := range 5000 {
		p, _ := Read(cmd.Process.Pid)
		if name := p.Program(); name != "sh" {
			t.Fatalf("the name was %q at attempt %d", name, i)
		}
	}
}
