package proctree

import (
	"bytes"
	"encoding/gob"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// stubborn prints its process ID, and ignores SIGTERM.
const stubborn = `sh -c 'trap "" TERM; echo $$; exec sleep 600'`

// startScript starts a shell script, and returns the number that the script prints first.
func startScript(t *testing.T, script string) (tree *Tree, printed int) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	cmd := exec.Command("sh", "-c", script)
	cmd.Stdout = w
	if tree, err = Start(cmd, false, time.Time{}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tree.Signal(syscall.SIGKILL) })
	w.Close()
	if _, err := fmt.Fscan(r, &printed); err != nil {
		t.Fatal(err)
	}
	return tree, printed
}

func await[T any](t *testing.T, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(20 * time.Second):
		t.Fatal("timed out")
	}
	return v
}

func TestNoDescendantLeavesTheTree(t *testing.T) {
	for name, script := range map[string]string{
		"child":        stubborn + "; true",
		"own group":    "timeout 1h " + stubborn + "; true",
		"own session":  "setsid " + stubborn + " & wait",
		"forked twice": "(setsid " + stubborn + " &); sleep 600",
		"forking":      "(trap '' TERM; while :; do setsid sleep 600 & sleep 0.001; done) & " + stubborn + "; true",
	} {
		t.Run(name, func(t *testing.T) {
			tree, pid := startScript(t, script)
			tree.Signal(syscall.SIGTERM)
			if exit := await(t, tree.Exited()); exit != (Exit{Code: 143, Signal: syscall.SIGTERM}) {
				t.Errorf("got %+v, want SIGTERM", exit)
			}
			tree.Signal(syscall.SIGKILL)
			await(t, tree.Gone())
			if syscall.Kill(pid, 0) == nil {
				t.Errorf("process %d still runs", pid)
			}
		})
	}
}

func TestReleasedDescendantsKeepRunning(t *testing.T) {
	tree, pid := startScript(t, stubborn+" & exit 3")
	defer syscall.Kill(pid, syscall.SIGKILL)
	if exit := await(t, tree.Exited()); exit != (Exit{Code: 3}) {
		t.Errorf("got %+v, want code 3", exit)
	}
	tree.Release()
	await(t, tree.Gone())
	if syscall.Kill(pid, 0) != nil {
		t.Error("the background process was killed")
	}
}

func TestTheGuardEnforcesTheDeadline(t *testing.T) {
	tree, pid := startScript(t, "setsid "+stubborn+" & wait")
	tree.SetDeadline(time.Now())
	await(t, tree.Gone())
	if syscall.Kill(pid, 0) == nil || !await(t, tree.Exited()).Late {
		t.Error("the tree was not killed for being late")
	}
}

func TestStartReportsACommandThatCannotRun(t *testing.T) {
	for path, want := range map[string]string{"no-such-program": "not found", "./no-such-program": "no such file", "/dev/null": "permission denied"} {
		if _, err := Start(exec.Command(path), false, time.Time{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", path, err, want)
		}
	}
}

func TestACommandCanStartASessionWithoutForking(t *testing.T) {
	tree, _ := startScript(t, "exec setsid sh -c 'echo 1; exit 3'")
	if exit := await(t, tree.Exited()); exit != (Exit{Code: 3}) {
		t.Errorf("got %+v, want code 3", exit)
	}
}

func TestANestedTreeIsLeftToItsOwner(t *testing.T) {
	_, pid := startScript(t, "exec "+stubborn)
	for _, nested := range []bool{false, true} {
		if pids, _ := descendants(nested); slices.Contains(pids, pid) != nested {
			t.Errorf("descendants(%t) = %v; the nested command is %d", nested, pids, pid)
		}
	}
}

func TestASignalIsWitnessedFromTheStart(t *testing.T) {
	if InForeground() {
		t.Skip("on a terminal, the command shares this test's process group")
	}
	for i := range 200 {
		// The loop varies the signal's time over the first milliseconds.
		script := fmt.Sprintf("trap 'exit 0' TERM QUIT; n=%d; while [ $((n -= 1)) -gt 0 ]; do :; done; kill -%s 0",
			5*i, []string{"TERM", "QUIT"}[i%2])
		tree, err := new(Relay).Start(exec.Command("sh", "-c", script), false, true, time.Time{})
		if err != nil {
			t.Fatal(err)
		}
		if exit := await(t, tree.Exited()); exit != (Exit{Signalled: true}) {
			t.Errorf("command %d: got %+v, want code 0 and Signalled", i, exit)
		}
		await(t, tree.Gone())
	}
}

func TestACommandDoesNotStartAfterASignalThatItMissed(t *testing.T) {
	cmd := exec.Command("echo", slices.Repeat([]string{strings.Repeat("x", 1000)}, 1000)...)
	var output, message bytes.Buffer
	cmd.Stdout = &output
	guard, conn, err := startGuard(cmd, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	gob.NewEncoder(&message).Encode(launch{
		Self: guard.Path, Path: cmd.Path, Args: cmd.Args, OwnerArgs: os.Args, Witnessed: true, Deadline: never,
	})
	// The message exceeds the socket's buffer, so the guard is running when this write returns.
	conn.Write(message.Next(message.Len() - 1))
	guard.Process.Signal(syscall.SIGTERM)
	conn.Write(message.Bytes())

	var failure string
	var exit Exit
	reports := gob.NewDecoder(conn)
	if err := errors.Join(reports.Decode(&failure), reports.Decode(&exit), guard.Wait()); err != nil {
		t.Fatal(failure, err)
	}
	if exit != (Exit{Code: 143, Signal: syscall.SIGTERM, Signalled: true}) || output.Len() > 0 {
		t.Errorf("got %+v and %d bytes of output, want SIGTERM and none", exit, output.Len())
	}
}
