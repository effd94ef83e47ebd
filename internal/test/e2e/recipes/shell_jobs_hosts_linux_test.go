package recipes

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

const shellTTL = 3 * time.Second

// shellScript logs a shellLine every 50 ms, for one second and then for as long as /mnt/hold
// exists. A run that ctl fails to kill is therefore still there when its successor starts. The
// argument is the action on SIGTERM. Reading an idle pipe is cheaper than starting sleep.
const shellScript = `trap "$1" TERM HUP
[[ $MUSTER_MESSAGE_SEQ ]] && read -r message
id="$HOSTNAME $$@$EPOCHREALTIME ${MUSTER_ITEM:-${message:--}}"
for ((i = 0; ; i++)); do
  [[ $i -lt 20 || -e /mnt/hold && -e /proc/$TEST_PID ]] || break
  echo "$id working $EPOCHREALTIME" >> "$LOG"
  read -t 0.05 <> /mnt/idle
done
echo "$id done $EPOCHREALTIME" >> "$LOG"`

// Without an argument the script ignores SIGTERM. "exit 0" claims success for unfinished work. A
// background process has its input only through another descriptor.
var shellWrappers = map[string]string{
	"sh":       `sh -c 'trap "exit 0" TERM; exec 3<&0; bash /mnt/job <&3 & wait'`,
	"timeout":  `timeout 1h bash /mnt/job 'exit 0'`,
	"setsid":   `setsid -w bash /mnt/job`,
	"orphan":   `sh -c 'exec 3<&0; (setsid bash /mnt/job <&3 &) | cat'`,
	"terminal": `sh -c ': < /dev/tty; bash /mnt/job; exit'`,
}

// A shellCommand holds the arguments with which ctl runs a job, and feeds a value to it.
type shellCommand struct {
	run, feed string
	exclusive bool // the hosts compete for the job; otherwise it runs on the first host only
}

var shellCommands = map[string]shellCommand{
	"lock":   {"lock $NAME --ttl $TTL", "", true},
	"nowait": {"lock $NAME --ttl $TTL --no-wait", "", true},
	"elect":  {"elect $NAME $HOSTNAME --ttl $TTL", "", true},
	"queue":  {"queue take $NAME --ttl $TTL --forever", "queue put %s %d --dedup-id %[2]d", true},
	"topic":  {"topic subscribe $NAME --cursor reader", "topic publish %s %d", false},
}

// startJobs enrolls two hosts with a narrow role, and keeps all jobs running on them.
func (s *shellChaos) startJobs() {
	t, p, dir := s.t, s.p, s.t.TempDir()
	p.Ctl("role", "add", "jobs")
	p.Ctl("role", "grant-permission", "jobs", "readwrite", "jobs/", "--prefix")
	for i, name := range []string{"w1", "w2"} {
		h := p.AddHost(name, fmt.Sprint("10.0.0.", 31+i))
		h.Run("muster ctl enroll --enroll-file - <<< " + p.Ctl("token", "create", "--for", "client", "--name", name, "--role", "jobs"))
		s.hosts = append(s.hosts, &shellHost{Host: h, ctls: map[*shellJob]*os.Process{}})
	}
	s.hosts[0].Run("mkfifo /mnt/idle; cat > /mnt/job <<'END'\n" + shellScript + "\nEND")
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for kind, command := range shellCommands {
		for wrapper, code := range shellWrappers {
			j := &shellJob{shellCommand: command, name: kind + "-" + wrapper}
			j.log = openForTest(t, dir+"/"+j.name, os.O_CREATE)
			j.out = openForTest(t, dir+"/"+j.name+".out", os.O_CREATE|os.O_APPEND)
			j.code = fmt.Sprintf("export NAME=jobs/%s TTL=%d LOG=%q TEST_PID=%d; exec muster ctl %s -- %s",
				j.name, shellTTL/time.Second, j.log.Name(), os.Getpid(), j.run, code)
			s.jobs = append(s.jobs, j)
			for i, h := range s.hosts {
				var tty io.Reader
				if wrapper == "terminal" {
					tty = openTerminal(t)
				}
				if i == 0 || j.exclusive {
					running.Go(func() { h.keepRunning(t, j, tty) })
				}
			}
		}
	}
}

func openForTest(t *testing.T, path string, flags int) *os.File {
	t.Helper()
	f := harness.Must[*os.File](t)(os.OpenFile(path, os.O_RDWR|flags, 0o600))
	t.Cleanup(func() { f.Close() })
	return f
}

// openTerminal returns the program's end of a new pseudo-terminal.
func openTerminal(t *testing.T) *os.File {
	t.Helper()
	_, tty := program.OpenTerminal(t)
	return tty
}

// A shellHost runs one ctl process for each job.
type shellHost struct {
	*cluster.Host
	mu     sync.Mutex // guards the fields below
	ctls   map[*shellJob]*os.Process
	paused bool
}

// keepRunning restarts the job's ctl until the test ends. If tty is not nil, it is ctl's standard
// input and controlling terminal.
func (h *shellHost) keepRunning(t *testing.T, j *shellJob, tty io.Reader) {
	for ctx := t.Context(); retry.Sleep(ctx, time.Second); {
		cmd := exec.CommandContext(ctx, "sh", h.Shell(), j.code)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, j.out, j.out
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setsid: true, Setctty: tty != nil}
		h.mu.Lock()
		if h.paused {
			h.mu.Unlock()
			continue
		}
		err := cmd.Start()
		if err == nil {
			h.ctls[j] = cmd.Process
		}
		h.mu.Unlock()
		fmt.Fprintf(j.out, "%s: ctl ended with %v at %d\n", h.Name, cmp.Or(err, cmd.Wait()), time.Now().Unix())
	}
}

// signalAll signals the host's ctl processes. None is restarted until the signal is SIGCONT.
func (h *shellHost) signalAll(sig syscall.Signal) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.paused = sig != syscall.SIGCONT
	for _, ctl := range h.ctls {
		ctl.Signal(sig) // the process may have exited
	}
}

// A shellJob is one command with one wrapper. All its runs append to one log, so the order of the
// lines shows an overlap without relying on a clock.
type shellJob struct {
	shellCommand
	name, code string
	log, out   *os.File // written by the script and by ctl
	lines      []shellLine
	partial    string // the part of the next line that has been read
}

// A shellLine is a line of a job's log. The value is the item or message, or else "-".
type shellLine struct{ host, run, value, event, at string }

func (j *shellJob) output(t *testing.T) string {
	return harness.Tail(string(harness.Read(t, j.out.Name())))
}

func (j *shellJob) readLog(t *testing.T) []shellLine {
	lines := strings.Split(j.partial+string(harness.Must[[]byte](t)(io.ReadAll(j.log))), "\n")
	j.partial = lines[len(lines)-1]
	for _, text := range lines[:len(lines)-1] {
		var l shellLine
		harness.Must[int](t)(fmt.Sscan(text, &l.host, &l.run, &l.value, &l.event, &l.at))
		j.lines = append(j.lines, l)
	}
	return j.lines
}

// countCompleted returns the number of different values that have a completion line.
func countCompleted(lines []shellLine) int {
	values := map[string]bool{}
	for _, l := range lines {
		if l.event == "done" {
			values[l.value] = true
		}
	}
	return len(values)
}

// checkLog checks that no run continued after its successor began, and that a run was interrupted.
func (j *shellJob) checkLog(t *testing.T) {
	harness.RequireNoTrace(t, j.name, string(harness.Read(t, j.out.Name())))
	latest, seen, interrupted := map[string]shellLine{}, map[string]bool{}, 0
	for _, l := range j.readLog(t) {
		switch before := latest[l.value]; {
		case before.run == l.run:
		case seen[l.run] && j.exclusive:
			t.Errorf("%s: two runs overlapped: %v follows %v; ctl printed:\n%s", j.name, l, before, j.output(t))
			return
		case before.event == "working":
			interrupted++
		}
		latest[l.value], seen[l.run] = l, true
	}
	t.Logf("%s: %d runs, %d interrupted", j.name, len(seen), interrupted)
	if interrupted == 0 {
		t.Errorf("%s was never interrupted", j.name)
	}
}
