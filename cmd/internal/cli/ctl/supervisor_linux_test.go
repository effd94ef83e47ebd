package ctl

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

// quitter is a job that exits with 0 on SIGTERM, without having finished.
const quitter = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.05; done"

// A jobRig runs ctl against one member.
type jobRig struct {
	*testing.T
	endpoint string
}

// start starts ctl with the words of args and, if there is one, a shell script as the command.
func (r jobRig) start(args, script string) *running {
	return start(r.T, r.endpoint, strings.NewReader(""), jobWords(args, script)...)
}

func jobWords(args, script string) []string {
	words := strings.Fields(args)
	if script != "" {
		words = append(words, "--", "sh", "-c", script)
	}
	return words
}

// run runs ctl, and checks its exit code and that its output contains want.
func (r jobRig) run(args, script string, code int, want string) {
	r.Helper()
	r.expect(r.start(args, script), args, code, want)
}

func (r jobRig) expect(c *running, args string, code int, want string) {
	r.Helper()
	if got := c.wait(); got != code || !strings.Contains(c.out.String()+c.err.String(), want) {
		r.Errorf("%s: exit code %d with %q and %q; want %d and %q", args, got, c.out, c.err, code, want)
	}
}

// stop interrupts ctl while it runs the job quitter.
func (r jobRig) stop(args string) {
	r.Helper()
	c := r.start(args, quitter)
	c.awaitOutput("ready")
	c.interrupt()
	if c.wait() != 0 {
		r.Errorf("%s: %q", args, c.err)
	}
}

// printedPID waits until the job has printed "PID ready".
func printedPID(c *running) (pid int) {
	c.awaitOutput(" ready")
	if _, err := fmt.Sscan(c.out.String(), &pid); err != nil {
		c.t.Fatal(err)
	}
	return pid
}

func TestJobs(t *testing.T) {
	if os.Getenv("CTL_TEST_PROCESS") != "" {
		os.Exit(execute(t.Context(), flag.Args(), os.Stdin, os.Stdout, os.Stderr))
	}
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1)
	const detached = `setsid sh -c 'trap "" TERM; echo $$ ready; exec sleep 600 >&- 2>&-' & `
	for name, test := range map[string]func(jobRig){
		"a lost lock ends the whole tree": func(r jobRig) {
			c := r.start("lock lost", detached+"wait")
			pid := printedPID(c)
			r.run("del lost/ --prefix", "", 0, "1")
			if code := c.wait(); code != exitError || alive(pid) {
				r.Errorf("exit code %d; the descendant runs: %t", code, alive(pid))
			}
		},
		"a stopped job keeps the lock until its tree is gone": func(r jobRig) {
			c := r.start("lock stopped", `setsid sh -c 'trap "sleep 1; exit" TERM; echo $$ ready; while :; do sleep 0.05; done'; true`)
			pid := printedPID(c)
			c.interrupt()
			r.run("lock stopped", fmt.Sprint("! kill -0 ", pid), 0, "")
			c.wait()
		},
		"stopping a worker spares what earlier jobs left": func(r jobRig) {
			r.run("queue put daemons first second", "", 0, "")
			c := r.start("queue take daemons --forever", "sleep 600 >&- 2>&- & echo $! ready $MUSTER_ITEM; [ $MUSTER_ITEM = first ] || wait")
			pid := printedPID(c)
			defer syscall.Kill(pid, syscall.SIGKILL)
			c.awaitOutput("second")
			c.interrupt()
			if c.wait() != 0 || !alive(pid) {
				r.Errorf("the first job's daemon runs: %t; %q", alive(pid), c.err)
			}
		},
		"a stop or a missing command uses no attempt": func(r jobRig) {
			r.run("queue put mail letter", "", 0, "")
			for _, mode := range []string{"", "--forever", "--no-wait"} {
				r.stop("queue take mail --max-attempts 1 " + mode)
				r.run("queue take mail --max-attempts 1 ./no-such-program "+mode, "", exitError, "could not be started")
			}
			r.run("queue take mail --no-wait", "echo attempt $MUSTER_ITEM_ATTEMPT", 0, "attempt 1")
		},
		"a program that a shell cannot find delays its item": func(r jobRig) {
			r.run("queue put typo letter", "", 0, "")
			c := r.start("queue take typo --forever --max-attempts 1", "no-such-program")
			c.err.wait("attempt 1 failed")
			c.interrupt()
			c.wait()
			r.run("queue put typo parcel", "", 0, "")
			r.run("queue take typo --max-attempts 1", "timeout 1h ./no-such-program", 127, "")
			r.run("queue stats typo", "", 0, "delayed: 2\ndead: 0")
			r.run("queue take typo --max-attempts 1", "echo attempt $MUSTER_ITEM_ATTEMPT", 0, "attempt 2")
		},
		"the last attempt is reported": func(r jobRig) {
			r.run("queue put last letter", "", 0, "")
			c := r.start("queue take last --forever --max-attempts 1", "false")
			if !c.err.wait("now a dead letter") {
				r.Errorf("got %q", c.err)
			}
			c.interrupt()
			c.wait()
			r.run("queue put last parcel", "", 0, "")
			r.run("queue take last --max-attempts 1", "false", 1, "now a dead letter")
		},
		"a member of a group needs no value": func(r jobRig) {
			r.run("group join crew", "echo ran", 0, "ran")
		},
		"an idle worker ends with the signal's exit code": func(r jobRig) {
			cmd, c, _ := r.onTerminal("queue take idle", "true", nil)
			for joined := false; !joined; {
				stats := r.start("queue stats idle", "")
				joined = stats.wait() != 0 || strings.Contains(stats.out.String(), "consumers: 1")
			}
			cmd.Process.Signal(syscall.SIGTERM)
			time.Sleep(time.Millisecond)        //nolint:forbidigo // otherwise the kernel merges the signals
			cmd.Process.Signal(syscall.SIGTERM) // as timeout(1) does
			cmd.Wait()
			if cmd.ProcessState.ExitCode() != 143 || c.err.String() != "" {
				r.Errorf("got %v with %q; want 143 and no message", cmd.ProcessState, c.err)
			}
			r.run("queue stats idle", "", 0, "consumers: 0")
		},
		"the cursor follows finished work": func(r jobRig) {
			const subscribe = "topic subscribe news --cursor me"
			r.run("topic publish news a b c", "", 0, "3")
			r.run(subscribe, "cat; [ $MUSTER_MESSAGE_SEQ = 1 ] || exit 7", 7, "ab")
			r.stop(subscribe)
			r.run(subscribe+" --count 2", "echo $MUSTER_MESSAGE_SEQ $(cat)", 0, "2 b\n3 c\n")
		},
		"a leader's job runs again after a loss": func(r jobRig) {
			c := r.start("elect primary me", fmt.Sprintf("mkdir '%s/once' || exit 7; %s", r.TempDir(), quitter))
			c.awaitOutput("ready")
			r.run("del primary/ --prefix", "", 0, "1")
			if code := c.wait(); code != 7 {
				r.Errorf("exit code %d with %q; want 7", code, c.err)
			}
		},
		"a short job runs once": func(r jobRig) {
			r.run("lock cron --min-hold 1h ./no-such-program", "", exitError, "could not be started")
			r.run("lock cron --min-hold 1h", "echo ran", 0, "ran")
			r.run("lock cron --min-hold 1h", "true", exitLocked, "")
			r.run("lock cron --no-wait", "true", exitLocked, "")
			r.run("lock brief --min-hold 2s", "true", 0, "")
			r.run("lock brief", "echo ran", 0, "ran")
		},
		"a blocked lock is not skipped silently": func(r jobRig) {
			r.run("put blocked/setting 1", "", 0, "")
			r.run("lock blocked --no-wait", "true", exitError, "unrelated key")
		},
		"on a terminal":                           testJobOnTerminal,
		"in a pipeline on a terminal":             testPipedJobOnTerminal,
		"a killed job leaves the terminal usable": testKilledJobLeavesTheTerminalUsable,
		"Ctrl-C arrives once":                     testCtrlCArrivesOnce,
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			test(jobRig{t, cluster.Endpoints()[0]})
		})
	}
}

// onTerminal starts ctl as the foreground process of a new terminal, which is also its
// descriptor 3. Its input is that terminal. The function before, if set, runs just before the start.
func (r jobRig) onTerminal(args, script string, before func(*exec.Cmd)) (cmd *exec.Cmd, c *running, keyboard *os.File) {
	keyboard, tty := program.OpenTerminal(r.T)
	ctx, cancel := context.WithTimeout(r.Context(), testTimeout)
	r.Cleanup(cancel)
	c = &running{t: r.T, out: newScreen(), err: newScreen()}
	words := strings.Fields("-test.run=^TestJobs$ -- --endpoints " + r.endpoint + " " + args)
	cmd = exec.CommandContext(ctx, os.Args[0], append(words, "--", "sh", "-c", script)...)
	cmd.Env, cmd.SysProcAttr = append(os.Environ(), "CTL_TEST_PROCESS=1"), &syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: 3}
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = tty, c.out, c.err, []*os.File{tty}
	if before != nil {
		before(cmd)
	}
	if err := cmd.Start(); err != nil {
		r.Fatal(err)
	}
	return cmd, c, keyboard
}

// A job in a pipeline can ask for a password, and gets a SIGINT that only ctl has received.
func testPipedJobOnTerminal(r jobRig) {
	cmd, c, keyboard := r.onTerminal("lock piped", `read a; read b </dev/tty; echo $$ $a$b; exec sleep 600`, func(cmd *exec.Cmd) {
		cmd.Stdin = strings.NewReader("rea\n")
	})
	keyboard.WriteString("dy\n")
	pid := printedPID(c)
	cmd.Process.Signal(syscall.SIGINT)
	cmd.Wait()
	if cmd.ProcessState.ExitCode() != 130 || alive(pid) {
		r.Errorf("got %v with %q; the job runs: %t", cmd.ProcessState, c.err, alive(pid))
	}
}

func testKilledJobLeavesTheTerminalUsable(r jobRig) {
	for script, before := range map[string]func(*exec.Cmd){
		"stty -echo </dev/tty": func(cmd *exec.Cmd) { cmd.Stdin = nil }, // a password prompt
		"stty echo": func(cmd *exec.Cmd) { // a pager that quits
			pager := exec.CommandContext(r.Context(), "stty", "-echo")
			pager.Stdin = cmd.Stdin
			if pager.Run() != nil {
				r.Error("stty failed")
			}
		},
	} {
		cmd, c, keyboard := r.onTerminal("lock echo", script+"; echo ready; exec sleep 600", before)
		c.awaitOutput("ready")
		r.run("del echo/ --prefix", "", 0, "1")
		cmd.Wait()
		if settings, err := unix.IoctlGetTermios(int(keyboard.Fd()), unix.TCGETS); err != nil || settings.Lflag&unix.ECHO == 0 {
			r.Errorf("%s: the terminal has no echo: %v", script, err)
		}
	}
}

// A second SIGINT would abort the job's cleanup.
func testCtrlCArrivesOnce(r jobRig) {
	cmd, c, keyboard := r.onTerminal("lock once", `trap 'sleep 2 && echo cleaned; exit' INT; echo ready; read a`, nil)
	c.awaitOutput("ready")
	keyboard.WriteString("\x03")
	cmd.Wait()
	if !strings.Contains(c.out.String(), "cleaned") {
		r.Errorf("got %v with %q and %q; want a finished cleanup", cmd.ProcessState, c.out, c.err)
	}
}

// The job reads the terminal and an inherited descriptor, and Ctrl-C reaches its other sessions.
func testJobOnTerminal(r jobRig) {
	cmd, c, keyboard := r.onTerminal("lock terminal", `read a; read b <&3; setsid -w sh -c "echo \$\$ $a$b; exec sleep 600"; true`, nil)
	keyboard.WriteString("rea\ndy\n")
	pid := printedPID(c)
	keyboard.WriteString("\x03")
	cmd.Wait()
	if cmd.ProcessState.ExitCode() != 130 || alive(pid) {
		r.Errorf("got %v with %q; the descendant runs: %t", cmd.ProcessState, c.err, alive(pid))
	}
}
