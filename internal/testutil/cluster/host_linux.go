package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/program"
)

// hostTimeout limits each wait for a host. It allows for several elections on a busy machine.
const hostTimeout = 90 * time.Second

// A unit imitates one of the units in deploy/systemd.
type unit struct {
	command string
	envFile string // the unit's EnvironmentFile
	ready   string // shell code that succeeds once the program is ready; members log ReadyLine
}

// units holds the unit of each kind of host, by the first letter of the host's name.
var units = map[byte]unit{
	'm': {
		command: "MUSTER_DATA_DIR=/var/lib/muster/data MUSTER_ADMIN_PROFILE=/var/lib/muster/profile " +
			"MUSTER_INITIAL_AUTO_COMPACTION_RETENTION=auto exec muster server",
		envFile: "/etc/muster/server.env",
	},
	'h': {
		command: "exec muster agent --config /etc/muster/agent.yaml --data-dir /var/lib/muster-agent",
		envFile: "/etc/muster/agent.env",
		ready:   "muster agent status --ready --data-dir /var/lib/muster-agent",
	},
	'b': {
		command: "exec muster backup run --data-dir /var/lib/muster-backup",
		envFile: "/etc/muster/backup.env",
		ready:   "muster backup status --from " + ArchiveDir,
	},
}

// A Host is a machine of a [Production], with its own address, host name, home directory, /etc, /run
// and /var/lib. All hosts share /mnt. The first letter of its name says what it runs: mN is a
// member, hN an agent and bN a backup runner.
type Host struct {
	Name, Addr string

	t      *testing.T
	root   string
	unit   unit
	daemon *Daemon  // runs the unit
	prefix []string // precedes the unit's command line
}

// hostSetup prepares a host's namespaces and keeps them alive. Its arguments are the host's name,
// its root directory and the shared directory.
const hostSetup = `hostname "$1"
mount --bind "$3" /mnt
mount --bind "$2/var/lib" /var/lib
mount --bind "$2/etc" /etc
mount -t tmpfs tmpfs /run
echo mounted
exec sleep infinity`

// AddHost adds a machine at an address in 10.0.0.0/16. Nothing runs on it yet.
func (p *Production) AddHost(name, addr string) *Host {
	t := p.t
	t.Helper()
	h := &Host{Name: name, Addr: addr, t: t, root: filepath.Join(p.dir, name), unit: units[name[0]]}
	h.daemon = &Daemon{name: name, Output: program.NewLimitedOutput(16 * logLimit)}
	h.makeDirs()
	h.Install(p.binary)
	holder, err := program.Start(program.NewOutput(), "", nil,
		"unshare", "--net", "--mount", "--uts", "sh", "-ec", hostSetup, "-", name, h.root, filepath.Join(p.dir, "mnt"))
	check(t, err)
	t.Cleanup(func() {
		h.Kill()
		holder.Kill()
		h.daemon.logIfFailed(t)
	})
	check(t, holder.AwaitLine(t.Context(), "mounted"))
	pid := holder.Cmd.Process.Pid
	t.Cleanup(func() { check(t, killProcessesBeside(pid)) })
	check(t, os.WriteFile(h.Shell(), fmt.Appendf(nil, "#!/bin/sh\nexec nsenter --target %d --net --mount --uts "+
		"env -i --chdir=%[2]s HOME=%[2]s PATH=%s %s bash --norc -c \"$1\"\n",
		pid, quote(h.Path("home")), quote(h.Path("bin")+":"+os.Getenv("PATH")), p.env), 0o700))
	ip := netip.MustParseAddr(addr).As4()
	mustRun(t, "sh", "-ec", fmt.Sprintf(`ip link add v%[1]s up master br0 type veth peer name eth0 address 02:00:0a:00:%02[3]x:%02[4]x netns %[2]d
		nsenter --target %[2]d --net sh -ec 'ip address add %[5]s/16 dev eth0; ip link set eth0 up; ip link set lo up'`, name, pid, ip[2], ip[3], addr))
	p.hosts[name] = h
	return h
}

// killProcessesBeside kills the other processes on the host of the given one, and waits until they have
// ended. What a test has started in the background could otherwise write to a directory during its removal.
func killProcessesBeside(holder int) error {
	const link = "/proc/%d/ns/uts"
	host, err := os.Readlink(fmt.Sprintf(link, holder))
	if err != nil {
		return err
	}
	return Poll(context.Background(), hostTimeout, 10*time.Millisecond, func() error {
		entries, err := os.ReadDir("/proc")
		for _, entry := range entries {
			pid, _ := strconv.Atoi(entry.Name()) // no process has the ID 0
			if namespace, _ := os.Readlink(fmt.Sprintf(link, pid)); namespace == host && pid != holder {
				_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended meanwhile
				err = fmt.Errorf("process %d is still running", pid)
			}
		}
		return err
	})
}

func (h *Host) makeDirs() {
	h.t.Helper()
	for _, dir := range []string{"bin", "home", "etc/muster", "var/lib/muster"} {
		check(h.t, os.MkdirAll(h.Path(dir), 0o700))
	}
}

// Path returns the path at which the test finds one of the host's files, such as
// "/var/lib/muster/data". The home directory is "/home".
func (h *Host) Path(name string) string { return filepath.Join(h.root, name) }

// Shell returns the path of a program that runs its argument, which is shell code, on the host.
func (h *Host) Shell() string { return h.Path("shell") }

// Install makes binary the host's muster. A running program continues with the previous one.
func (h *Host) Install(binary string) {
	h.t.Helper()
	binary, err := filepath.Abs(binary)
	check(h.t, err)
	mustRun(h.t, "ln", "-sf", binary, h.Path("bin/muster"))
}

// Configure appends settings, such as "MUSTER_NAME=m1", to the environment file of the host's unit.
func (h *Host) Configure(settings ...string) {
	h.t.Helper()
	h.Run("echo " + quote(strings.Join(settings, "\n")) + " >> " + h.unit.envFile)
}

// SetUnit makes the host run another program than its name says. Both arguments are shell code:
// command must exec the program, and ready must succeed once the program is ready.
func (h *Host) SetUnit(command, ready string) {
	h.unit = unit{command: command, envFile: os.DevNull, ready: ready}
}

// Try runs shell code in the host's home directory, and returns its standard output. If the code
// fails, the error includes its standard error.
func (h *Host) Try(code string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), hostTimeout)
	defer cancel()
	// sh reads the script, because executing a file that was just written can fail with ETXTBSY.
	cmd := exec.CommandContext(ctx, "sh", h.Shell(), "set -e\n"+code)
	var stderr strings.Builder
	cmd.Stderr, cmd.SysProcAttr, cmd.WaitDelay = &stderr, program.WithParent(), time.Second
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s$ %s: %w\n%s%s", h.Name, code, err, out, &stderr)
	}
	return string(out), err
}

// Run is like Try, but fails the test unless the code succeeds.
func (h *Host) Run(code string) string {
	h.t.Helper()
	out, err := h.Try(code)
	check(h.t, err)
	return out
}

// Await is like Run, but repeats the code until it succeeds.
func (h *Host) Await(code string) (out string) {
	h.t.Helper()
	check(h.t, Poll(h.t.Context(), hostTimeout, 50*time.Millisecond, func() (err error) {
		out, err = h.Try(code)
		return err
	}))
	return out
}

// Launch starts the host's unit, unless it is running, and does not wait for it.
func (h *Host) Launch() {
	h.t.Helper()
	if h.Running() {
		return
	}
	u := h.unit
	code := fmt.Sprintf("set -a; [ ! -e %[1]s ] || . %[1]s; %s", u.envFile, u.command)
	check(h.t, h.daemon.Exec(slices.Concat(h.prefix, []string{"sh", h.Shell(), code})...))
}

// Start is like Launch, but also waits until the program is ready. A member needs a quorum for that.
func (h *Host) Start() {
	h.t.Helper()
	h.Launch()
	if ready := h.unit.ready; ready != "" {
		h.Await(ready)
		return
	}
	h.daemon.Await(h.t, hostTimeout, ReadyLine)
}

// Running reports whether the host's unit is running.
func (h *Host) Running() bool { return h.daemon.Process != nil && !h.daemon.Ended() }

// Log returns the output of the unit since its latest start.
func (h *Host) Log() string { return h.daemon.Log() }

// Stop stops the host's unit, if it is running, and requires it to exit cleanly.
func (h *Host) Stop() {
	h.t.Helper()
	if !h.Running() {
		return
	}
	check(h.t, h.daemon.signalIfRunning(syscall.SIGTERM))
	// Like etcd, a member ends by raising the signal again, for which the exit code is -1.
	if h.daemon.Wait(h.t, hostTimeout).ExitCode() > 0 {
		h.t.Fatalf("%s did not stop cleanly", h.Name)
	}
}

// Signal sends a signal to the host's unit, which must be running.
func (h *Host) Signal(sig syscall.Signal) {
	h.t.Helper()
	h.daemon.Signal(h.t, sig)
}

// Kill sends SIGKILL to the host's unit, if it is running, and waits for it to exit.
func (h *Host) Kill() { h.daemon.Kill() }

// Wipe kills the host's unit and deletes its data, settings and home directory, which leaves a new
// machine with the same name and address.
func (h *Host) Wipe() {
	h.t.Helper()
	h.Kill()
	// The directories themselves are mounted, and must stay.
	mustRun(h.t, "find", h.Path("home"), h.Path("etc"), h.Path("var/lib"), "-mindepth", "1", "-delete")
	h.makeDirs()
}
