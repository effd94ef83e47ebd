package ctl

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestRoutineOperations(t *testing.T) {
	slot.Parallel(t)
	member := mustertest.Start(t, 1).Endpoints()[0]
	for name, test := range map[string]func(jobRig){
		"only an unsignalled job completes its item": testStoppedWorkers,
		"SIGHUP reloads, and a hang-up ends the job": testReloadAndHangUp,
		"retries back off unless a delay is given": func(r jobRig) {
			r.run("queue put retry a", "", 0, "")
			r.run("queue take retry --no-wait", "exit 7", 7, "")
			for range 6 {
				r.run("queue take retry --no-wait --retry-after 0", "exit 7", 7, "")
			}
			r.run("queue take retry --no-wait", "exit 7", 7, "")
			r.run("queue stats retry", "", 0, "delayed: 1")
		},
		"a signal to the job's group is noticed": func(r jobRig) {
			r.run("queue put group item", "", 0, "")
			c := r.start("queue take group --grace-period 1h", "trap 'exit 0' TERM; echo $$ ready; sleep 600 & wait")
			group, _ := syscall.Getpgid(printedPID(c))
			c.interrupt()
			c.err.wait("Waiting")
			if group == syscall.Getpgrp() { // on a terminal, the job shares this test's group
				syscall.Kill(printedPID(c), syscall.SIGKILL)
			} else {
				syscall.Kill(-group, syscall.SIGTERM)
			}
			c.wait()
			r.run("queue stats group", "", 0, "ready: 1")
		},
		"a dedup ID covers all values": func(r jobRig) {
			for range 2 {
				r.run("queue put batch a b b --dedup-id x", "", 0, "")
				r.run("queue stats batch", "", 0, "ready: 3")
			}
		},
		"only --min-hold lengthens the TTL": func(r jobRig) {
			for i, c := range [][2]string{{"", "10s"}, {"--min-hold 2s", "55s"}, {"--min-hold 2s --ttl 10", "10s"}} {
				job := r.start(fmt.Sprint("lock ttl", i, " ", c[0]), `echo ${ETCD_LOCK_KEY#*/} ready; exec sleep 600`)
				job.awaitOutput("ready")
				r.run("lease timetolive "+strings.Fields(job.out.String())[0], "", 0, "TTL("+c[1]+")")
				job.interrupt()
				job.wait()
			}
		},
		"only a job that outlasts --min-hold is marked": func(r jobRig) {
			var jobs []*running
			for _, args := range []string{"daemon --no-wait", "early --min-hold 1h", "late --min-hold 1s"} {
				job := r.start("lock overrun/"+args, "echo ready; exec sleep 600")
				job.awaitOutput("ready")
				jobs = append(jobs, job)
			}
			var keys string
			cluster.Eventually(r.T, testTimeout, 50*time.Millisecond, "a job is marked", func() bool {
				c := r.start("get overrun/ --prefix --keys-only", "")
				c.wait()
				keys = c.out.String()
				return strings.Contains(keys, keyspace.OverrunNonce)
			})
			if strings.Index(keys, keyspace.OverrunNonce) < strings.Index(keys, "overrun/late/") {
				r.Errorf("the keys are %q; want a marker only for the late job", keys)
			}

			waiter := r.start("lock overrun/late", "echo ran")
			for _, job := range jobs {
				job.interrupt()
				job.wait()
			}
			waiter.awaitOutput("ran")
			waiter.wait()
		},
		"a huge TTL is rejected": func(r jobRig) {
			for _, command := range []string{"lock huge", "elect huge value"} {
				r.run(command+" --ttl 18446744076", "true", exitError, "--ttl") // 2 s, modulo 2^64 ns
				r.run(command+" --ttl 9223372036", "true", exitError, "")
			}
			r.run("lock huge --min-hold 2562047h47m16.8s", "true", exitError, "too large")
		},
		"a trailing slash names the same lock": func(r jobRig) {
			r.run("lock slash/ --min-hold 1m", "echo $ETCD_LOCK_KEY", 0, "slash//")
			r.run("get slash// --prefix --keys-only", "", 0, "slash//")
			r.run("lock slash/ --no-wait", "true", exitLocked, "")
			r.run("lock slash --no-wait", "true", exitLocked, "")
		},
		"a longer name is named": func(r jobRig) {
			leader := r.start("elect billing/scheduler inner", quitter)
			leader.awaitOutput("ready")
			r.run("lock billing --min-hold 1m", "true", exitError, `"billing/scheduler/`)
			waiter := r.start("lock billing", "echo ran")
			if !waiter.err.wait(`"billing/scheduler/`) || waiter.out.String() != "" {
				r.Errorf("the waiter printed %q and %q", waiter.out, waiter.err)
			}
			leader.interrupt()
			leader.wait()
			waiter.awaitOutput("ran")
			waiter.wait()
		},
		"a watch survives a large value": func(r jobRig) {
			r.run("put large "+strings.Repeat("x", 200_000), "", 0, "")
			r.run("put large small", "", 0, "")
			c := r.start("watch large --rev 1", `echo "got $(wc -c) $ETCD_WATCH_VALUE."`)
			c.awaitOutput("got 200000 .")
			c.awaitOutput(`got 0 "small".`)
			c.interrupt()
			c.wait()
		},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			test(jobRig{t, member})
		})
	}
}

func testStoppedWorkers(r jobRig) {
	const returned, completed = "ready: 1\nworking: 0", "ready: 0\nworking: 0\ndelayed: 0"
	for i, c := range []struct{ sender, flags, want string }{
		{"kill", "", completed},
		{"kill twice", "", returned},
		{"Ctrl-C", "", returned},
		{"Ctrl-C", "--trust-exit-code", completed},
		{"killall", "", returned},
		{"systemd", "", returned},
		{"systemd", "--trust-exit-code", completed},
	} {
		name, finish := fmt.Sprint("stop", i), filepath.Join(r.TempDir(), "finish")
		r.run("queue put "+name+" item", "", 0, "")
		script := fmt.Sprintf(`trap 'exit 0' TERM INT; echo $$ $PPID ready; until [ -e %q ]; do sleep 0.05; done`,
			finish)
		cmd, worker, keyboard := r.onTerminal("queue take --forever --grace-period 1h "+name+" "+c.flags, script, nil)
		worker.awaitOutput("ready")

		var job, guard int
		fmt.Sscan(worker.out.String(), &job, &guard)
		if c.sender == "Ctrl-C" {
			keyboard.WriteString("\x03")
		} else {
			cmd.Process.Signal(syscall.SIGTERM)
		}
		switch c.sender {
		case "kill":
			worker.err.wait("Waiting")
			os.WriteFile(finish, nil, 0o600)
		case "kill twice":
			worker.err.wait("Waiting")
			<-time.After(2 * repeatTime)
			cmd.Process.Signal(syscall.SIGTERM)
		case "killall":
			syscall.Kill(r.awaitNamesake(cmd.Process.Pid, guard), syscall.SIGTERM)
			syscall.Kill(job, syscall.SIGTERM)
		case "systemd":
			syscall.Kill(guard, syscall.SIGTERM)
			syscall.Kill(job, syscall.SIGTERM)
		}

		err := cmd.Wait()
		if err != nil || strings.Contains(worker.err.String(), "--trust-exit-code") != (c.want == returned) {
			r.Errorf("%s %s: got %v with %q", c.sender, c.flags, err, worker.err)
		}
		r.run("queue stats "+name, "", 0, c.want)
	}
}

// awaitNamesake returns the child of parent that killall would signal together with the process pid.
func (r jobRig) awaitNamesake(pid, parent int) (namesake int) {
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
	want := fmt.Sprintf(" (%s) S %d ", strings.TrimSpace(string(name)), parent)
	cluster.Eventually(r.T, testTimeout, 10*time.Millisecond, "a process has ctl's name", func() bool {
		paths, _ := filepath.Glob("/proc/[0-9]*/stat")
		for _, path := range paths {
			if stat, _ := os.ReadFile(path); strings.Contains(string(stat), want) {
				_, err := fmt.Sscan(string(stat), &namesake)
				return err == nil
			}
		}
		return false
	})

	wantArgs, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if got, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", namesake)); string(got) != string(wantArgs) {
		r.Errorf("pidof and pkill -f see %q, want %q", got, wantArgs)
	}
	return namesake
}

func testReloadAndHangUp(r jobRig) {
	const daemon = `trap 'echo reloaded' HUP; echo $$ ready; while sleep 0.05; do :; done`
	cmd, leader, keyboard := r.onTerminal("elect reload a", daemon, nil)
	pid := printedPID(leader)
	for n := range 2 {
		cmd.Process.Signal(syscall.SIGHUP)
		leader.awaitOutput(strings.Repeat("reloaded\n", n+1))
	}

	keyboard.Close()
	cmd.Wait()
	if cmd.ProcessState.ExitCode() != 129 {
		r.Errorf("got %v with %q; want 129", cmd.ProcessState, leader.err)
	}
	cluster.Eventually(r.T, testTimeout, 10*time.Millisecond, "the job has ended", func() bool { return !alive(pid) })
}
