package services

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	shared "github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// reportingJob prints each signal that it gets, and exits with 7 on a stop signal. SIGALRM makes it read
// from the terminal. Its child would die of a reload.
const reportingJob = `import os, subprocess, signal as s
say = lambda *words: os.write(1, " ".join(map(str, words + ("\n",))).encode())
nohup = s.getsignal(s.SIGHUP) == s.SIG_IGN
signals = s.SIGHUP, s.SIGINT, s.SIGQUIT, s.SIGTERM, s.SIGUSR1, s.SIGUSR2, s.SIGALRM
for n in signals:
    s.signal(n, lambda *_: None)
child = subprocess.Popen(["sleep", "60"], preexec_fn=lambda: s.signal(s.SIGQUIT, s.SIG_IGN))
s.pthread_sigmask(s.SIG_BLOCK, signals)
say("job", os.getpid(), "nohup", nohup, "key", os.getenv("ETCD_LOCK_KEY", "none"))
while True:
    n = s.sigwait(signals)
    if n == s.SIGALRM:
        say("job read", open("/dev/tty").readline().strip())
        continue
    last = n in (s.SIGINT, s.SIGTERM) or n == s.SIGQUIT and os.path.exists("fatal")
    orphaned = child.poll() is not None  # once the signal is reported, a Ctrl-C may end the child
    say("got", n.name)
    if last:
        child.kill()
        os._exit(7)
    if orphaned:
        say("got ORPHANED")
`

// callingScript runs muster as a script does, without job control, and then uses the terminal.
const callingScript = `trap : INT QUIT
sh -c 'echo "owner $$ "; exec "$@"' sh "$@"
echo "status $? "
read line </dev/tty && echo "script read $line"
`

const quickSidecar = "registrar run --worker --drain-delay 0s --addr 127.0.0.1 --data-dir data --name "

// A signalSetting is a way to start muster.
type signalSetting struct {
	name, line      string // %s is the command
	terminal, shell bool
	stops           []syscall.Signal
}

// A signalSubject is a subcommand that runs a command.
type signalSubject struct {
	args, feed string // %s is a unique name; feed provides work for a worker
	status     int
}

func TestSignalsMeanTheSameEverywhere(t *testing.T) {
	slot.Parallel(t)
	prereq.Program(t, "python3")
	endpoint := cluster.Start(t, 1).Endpoints()[0]
	all := []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT}

	for i, subject := range []signalSubject{
		{quickSidecar + "%s", "", 7},
		{"ctl lock %s", "", 7},
		{"ctl elect %s", "", 7},
		{"ctl semaphore %s --permits 1", "", 7},
		{"ctl group join %s", "", 7},
		{"ctl queue take %s --grace-period 10ms", "ctl queue put %s item", 7},
		{"ctl topic subscribe %s --grace-period 10ms --from oldest", "ctl topic publish %s message", 0},
	} {
		for j, setting := range []signalSetting{
			{"in a pipe", "echo | %s | cat", false, false, all},
			{"under nohup", "nohup %s", false, false, all},
			{"on a terminal", "%s", true, true, all},
			{"in a pipe on a terminal", "echo | %s", true, true, all[:1]},
			{"on a terminal without a shell", "exec %s", true, false, all[:1]},
		} {
			for _, stop := range setting.stops {
				t.Run(fmt.Sprint(strings.Fields(subject.args)[:2], setting.name, " ", stop), func(t *testing.T) {
					slot.Parallel(t)
					checkSignals(t, endpoint, fmt.Sprintf("s%d-%d-%d", i, j, stop), subject, setting, stop)
				})
			}
		}
	}
}

func checkSignals(t *testing.T, endpoint, name string, subject signalSubject, in signalSetting, stop syscall.Signal) {
	r := &signalRun{t: t, endpoint: endpoint}
	worker := subject.feed != ""
	if worker {
		r.run(fmt.Sprintf(subject.feed, name))
	}
	r.start(in, fmt.Sprintf(subject.args, name), "-- python3 -IS job.py")
	job := r.await(`job (\d+) nohup (\w+) key (\S+) `)
	pid, _ := strconv.Atoi(job[1])
	if got, want := job[2] == "True", in.name == "under nohup"; got != want {
		t.Errorf("the command ignores SIGHUP: %t, want %t", got, want)
	}
	if strings.HasPrefix(subject.args, "registrar") {
		r.await("registered")
	}

	forwarded := []syscall.Signal{syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2}
	if !worker {
		forwarded = append(forwarded, syscall.SIGQUIT)
	}
	for _, s := range forwarded {
		r.signal(s)
		r.expect(s)
	}
	if in.terminal {
		r.suspendAndResume(pid, in.shell)
		if !worker {
			r.press("\x1c")
			r.expect(syscall.SIGQUIT)
			r.signal(syscall.SIGUSR1) // a duplicate would arrive before this
			r.expect(syscall.SIGUSR1)
		}
	}

	shared.Do(t, os.WriteFile(filepath.Join(r.dir, "fatal"), nil, 0o600))
	key := map[syscall.Signal]string{syscall.SIGINT: "\x03", syscall.SIGQUIT: "\x1c"}[stop]
	if in.terminal && key != "" {
		r.press(key)
	} else {
		r.signal(stop)
		if worker && stop == syscall.SIGQUIT {
			stop = syscall.SIGTERM
		}
	}
	r.expect(stop)

	if got := r.await(`status (\d+) `)[1]; got != fmt.Sprint(subject.status) {
		t.Errorf("exit code %s, want %d:\n%s", got, subject.status, r.output)
	}
	if worker {
		r.await("was stopped")
	} else if key := job[3]; key != "none" && r.run("ctl get "+key) != "" {
		t.Errorf("the key %s was not released", key)
	}
	if in.terminal {
		r.press("again\n")
		r.await("script read again")
	}
}

func TestSignalsWhileNoCommandRuns(t *testing.T) {
	slot.Parallel(t)
	endpoint := cluster.Start(t, 1).Endpoints()[0]
	plain, nohup := signalSetting{line: "%s"}, signalSetting{line: "nohup %s"}
	const instances = "ctl get --prefix --keys-only /muster/v1/inst/"
	const count = "ctl get --prefix --count-only -w fields "

	for _, c := range []struct {
		in            signalSetting
		args, command string
		query, shows  string // the query's output contains this while muster runs
		stop          syscall.Signal
		status        string
	}{
		{nohup, quickSidecar + "a", "", instances, "/a/", syscall.SIGQUIT, "0"},
		{plain, quickSidecar + "b", "", instances, "/b/", syscall.SIGHUP, "0"},
		{nohup, "ctl lock c", "", "ctl get --prefix --keys-only c/", "c/", syscall.SIGQUIT, "0"},
		{plain, "ctl elect d me", "", "ctl get --prefix --keys-only d/", "d/", syscall.SIGHUP, "0"},
		{nohup, "ctl lock e", "-- true", count + "e/", `"Count" : 2`, syscall.SIGQUIT, "143"},
		{plain, "ctl elect f", "-- true", count + "f/", `"Count" : 2`, syscall.SIGQUIT, "143"},
		{nohup, "ctl queue take g --forever", "-- true", "ctl queue stats g", "consumers: 1", syscall.SIGQUIT, "0"},
		{plain, "ctl lock h", "-- true", count + "h/", `"Count" : 2`, syscall.SIGHUP, "129"},
		{plain, "ctl queue take i --forever", "-- true", "ctl queue stats i", "consumers: 1", syscall.SIGHUP, "0"},
	} {
		t.Run(c.args, func(t *testing.T) {
			slot.Parallel(t)
			r := &signalRun{t: t, endpoint: endpoint}
			if c.status != "0" { // a waiter
				holder := &signalRun{t: t, endpoint: endpoint}
				holder.start(plain, "ctl lock "+strings.Fields(c.args)[2], "")
				holder.await(`[efh]/\w+`)
			}
			r.start(c.in, c.args, c.command)
			present := func() bool { return strings.Contains(r.run(c.query), c.shows) }
			cluster.Eventually(t, time.Minute, 50*time.Millisecond, "muster has started", present)

			r.signal(syscall.SIGUSR1)
			r.signal(syscall.SIGUSR2)
			if c.stop != syscall.SIGHUP {
				r.signal(syscall.SIGHUP)
			}
			<-time.After(300 * time.Millisecond) // nothing must happen
			if !present() {
				t.Fatalf("a reload stopped muster:\n%s", r.output)
			}

			r.signal(c.stop)
			if got := r.await(`status (\d+) `)[1]; got != c.status || present() {
				t.Errorf("exit code %s, want %s; left in the store: %t\n%s", got, c.status, present(), r.output)
			}
		})
	}
}

func TestSIGHUPCostsAWorkerNoItem(t *testing.T) {
	slot.Parallel(t)
	endpoint := cluster.Start(t, 1).Endpoints()[0]
	plain, terminal := signalSetting{line: "%s"}, signalSetting{line: "%s", terminal: true, shell: true}
	const wait = `echo started; while :; do sleep 0.05; done`

	for name, c := range map[string]struct {
		in  signalSetting
		job string
	}{
		"dies":            {plain, wait},
		"exits-with-0":    {plain, `trap "exit 0" HUP; ` + wait},
		"exits-later":     {plain, `trap "sleep 1.5; exit 0" HUP; ` + wait},
		"dies-with-nohup": {signalSetting{line: "nohup %s"}, wait},
		"loses-terminal":  {terminal, `trap "" HUP; ` + wait},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			r := &signalRun{t: t, endpoint: endpoint}
			r.run("ctl queue put " + name + " item")
			take := "ctl queue take " + name + " --max-attempts 1 --ttl 60"
			r.start(c.in, take+" --forever", "-- env --default-signal sh -c '"+c.job+"'")
			r.await(`started\s`)

			if c.in.terminal {
				r.endSession()
			} else {
				r.signal(syscall.SIGHUP)
			}
			r.eventually("no worker", func() bool { return !isRunning(r.owner) })
			if got := r.run(take + " --no-wait -w json"); !strings.Contains(got, `"attempts":1`) {
				t.Errorf("got %s, want the item's first attempt", got)
			}
		})
	}
}

// Like Node.js, the command does not keep the signals ignored that it inherits.
func TestNohupKeepsTheEndOfTheSessionFromTheCommand(t *testing.T) {
	slot.Parallel(t)
	endpoint := cluster.Start(t, 1).Endpoints()[0]
	const command = `-- env --default-signal sh -c 'echo $$ >pid; exec sleep 60'`
	nohup := signalSetting{line: `(trap "" HUP; %s </dev/null) &`, terminal: true, shell: true} // keeps the output

	for _, args := range []string{quickSidecar, "ctl lock "} {
		t.Run(args[:3], func(t *testing.T) {
			slot.Parallel(t)
			r := &signalRun{t: t, endpoint: endpoint}
			r.start(nohup, args+"kept", command)
			var pid int
			r.eventually("a command", func() bool {
				text, _ := os.ReadFile(filepath.Join(r.dir, "pid"))
				pid, _ = strconv.Atoi(strings.TrimSpace(string(text)))
				return pid != 0
			})

			r.endSession()
			<-time.After(2 * time.Second) // nothing must happen
			if !isRunning(pid) {
				t.Fatal("the command ended with the session")
			}
			r.eventually("an explicit SIGHUP to arrive", func() bool {
				syscall.Kill(r.owner, syscall.SIGHUP)
				return !isRunning(pid)
			})
		})
	}
}

func isRunning(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !strings.Contains(string(stat), ") Z ")
}

func TestTheTerminalSurvivesAnyEndOfTheCommand(t *testing.T) {
	slot.Parallel(t)
	endpoint := cluster.Start(t, 1).Endpoints()[0]
	garbage := filepath.Join(t.TempDir(), "garbage")
	shared.Do(t, program.WriteScript(garbage, "no program"))

	for i, args := range []string{quickSidecar, "ctl lock "} {
		for j, command := range []string{
			`bash --norc -ic 'stty -echo; kill -9 $$'`, // a shell takes the terminal for its own group
			garbage,
		} {
			r := &signalRun{t: t, endpoint: endpoint}
			r.start(signalSetting{line: "%s", terminal: true, shell: true}, fmt.Sprint(args, "t", i, j), "-- "+command)
			r.await(`status \d+ `)
			r.press("echoed\n")
			r.await(`echoed\s+script read echoed`)
		}
	}
}

func TestAWrapperThatExitsOnSIGQUITLeavesNoProgramWithoutTheLock(t *testing.T) {
	slot.Parallel(t)
	r := &signalRun{t: t, endpoint: cluster.Start(t, 1).Endpoints()[0]}
	const wrapper = `-- sh -c 'trap "exit 0" QUIT; sh -c "echo program \$\$.; exec sleep 60" & wait'`
	r.start(signalSetting{line: "%s"}, "ctl lock wrapped", wrapper)
	pid, _ := strconv.Atoi(r.await(`program (\d+)\.`)[1])

	r.signal(syscall.SIGQUIT)
	r.await("status 0 ")
	if syscall.Kill(pid, 0) == nil {
		t.Error("the program still runs")
	}
}

// A signalRun is muster under callingScript, in a session of its own.
type signalRun struct {
	t             *testing.T
	endpoint, dir string
	output        *program.Output
	keyboard      *os.File
	owner         int
	expected      []string // the signals that the job should have reported
}

// run runs muster to its end, and returns its output.
func (r *signalRun) run(args string) string {
	r.t.Helper()
	words := append(strings.Fields(args), "--endpoints", r.endpoint)
	p, err := program.Start(program.NewOutput(), "", nil, harness.Muster, words...)
	shared.Do(r.t, err)
	<-p.Done
	if !p.Cmd.ProcessState.Success() {
		r.t.Fatalf("%s: %s", args, p.Log())
	}
	return p.Log()
}

func (r *signalRun) start(in signalSetting, args, command string) {
	r.dir, r.output = r.t.TempDir(), program.NewOutput()
	shared.Do(r.t, os.WriteFile(filepath.Join(r.dir, "job.py"), []byte(reportingJob), 0o600))
	shared.Do(r.t, os.WriteFile(filepath.Join(r.dir, "call.sh"), []byte(callingScript), 0o600))
	line := fmt.Sprintf(in.line,
		fmt.Sprintf("sh call.sh '%s' %s --endpoints %s %s", harness.Muster, args, r.endpoint, command))

	// The tests themselves may run under nohup, or in the background.
	cmd := exec.Command("env", "--default-signal", "sh", "-c", line)
	if in.shell {
		cmd = exec.Command("env", "--default-signal", "HISTFILE=", "bash", "--norc", "--noediting", "-i")
	}
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = r.dir, r.output, r.output, time.Second
	cmd.SysProcAttr = program.WithParent()
	cmd.SysProcAttr.Setsid, cmd.SysProcAttr.Setctty = true, in.terminal
	var reading sync.WaitGroup
	if in.terminal {
		r.t.Cleanup(reading.Wait)
		keyboard, tty := program.OpenTerminal(r.t)
		r.keyboard, cmd.Stdin, cmd.Stdout, cmd.Stderr = keyboard, tty, tty, tty
		reading.Go(func() { io.Copy(r.output, keyboard) })
	}

	shared.Do(r.t, cmd.Start())
	r.t.Cleanup(func() {
		killSession(cmd.Process.Pid)
		cmd.Wait()
	})
	if in.shell {
		r.press(line + "\n")
	}
	r.owner, _ = strconv.Atoi(r.await(`owner (\d+) `)[1])
}

func killSession(session int) {
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err == nil {
			if id, _ := unix.Getsid(pid); id == session {
				syscall.Kill(pid, syscall.SIGKILL)
			}
		}
	}
}

func (r *signalRun) signal(s syscall.Signal) { shared.Do(r.t, syscall.Kill(r.owner, s)) }

// endSession makes the shell send SIGHUP to its jobs, and exit.
func (r *signalRun) endSession() {
	shell, err := unix.Getsid(r.owner)
	shared.Do(r.t, err)
	shared.Do(r.t, syscall.Kill(shell, syscall.SIGHUP))
}

func (r *signalRun) press(keys string) {
	_, err := r.keyboard.WriteString(keys)
	shared.Do(r.t, err)
}

func (r *signalRun) eventually(what string, is func() bool) {
	r.t.Helper()
	err := cluster.Poll(r.t.Context(), 30*time.Second, 5*time.Millisecond, func() error {
		if is() {
			return nil
		}
		return fmt.Errorf("want %s; the output is:\n%s", what, r.output)
	})
	shared.Do(r.t, err)
}

// await waits until the output matches a pattern, and returns the submatches.
func (r *signalRun) await(pattern string) (match []string) {
	r.t.Helper()
	want := regexp.MustCompile(pattern)
	r.eventually(pattern, func() bool {
		match = want.FindStringSubmatch(r.output.String())
		return match != nil
	})
	return match
}

// expect waits until the job has reported s, and no signal that was not expected.
func (r *signalRun) expect(s syscall.Signal) {
	r.t.Helper()
	r.expected = append(r.expected, "got "+unix.SignalName(s))
	reports := regexp.MustCompile(`got [A-Z12]+`)
	r.eventually(fmt.Sprint(r.expected), func() bool {
		return slices.Equal(reports.FindAllString(r.output.String(), -1), r.expected)
	})
}

// suspendAndResume presses Ctrl-Z, which must have no effect without a shell, and checks that the job
// can read from the terminal afterwards.
func (r *signalRun) suspendAndResume(job int, shell bool) {
	r.t.Helper()
	suspended := func(pid int) bool {
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return strings.Contains(string(stat), ") T ")
	}

	r.press("\x1a")
	r.await(`\^Z`)
	if shell {
		r.await("Stopped")
		r.eventually("a suspended job", func() bool { return suspended(job) && suspended(r.owner) })
		r.press("fg\n")
	}
	r.eventually("a running job", func() bool { return !suspended(job) && !suspended(r.owner) })

	shared.Do(r.t, syscall.Kill(job, syscall.SIGALRM))
	r.press("hello\n")
	r.await("job read hello")
}
