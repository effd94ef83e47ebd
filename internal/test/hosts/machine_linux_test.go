package hosts

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/program"
)

var (
	debianRoot = flag.String("root", "", "Debian root file system to boot; it is not changed")
	distDir    = flag.String("dist", "", "directory with the Debian package")
	previous   = flag.String("previous", "", "binary of the last release")
)

const (
	// hostAddr is the address of the first booted host, whose name is h3.
	hostAddr = "10.0.0.13"
	// patience limits each wait. It is shorter than systemd's 90 s, so that no result depends on a
	// unit that timed out.
	patience = 75 * time.Second
)

// A machine is a booted host beside a cluster. Its methods fail the test.
type machine struct {
	*cluster.Production
	t       *testing.T
	name    string
	addr    string
	dir     string
	cgroups []string
	nspawn  *program.Process // nil while the host is down
}

// withMachine calls test with a host on which the package has not been installed yet.
func withMachine(t *testing.T, test func(*machine)) {
	t.Helper()
	if *debianRoot == "" {
		t.Skip("run 'make host-test'")
	}
	t.Parallel()
	if !cluster.Sandbox(t, "-test.v") {
		return
	}
	// systemd-nspawn needs more room in /run than the sandbox gives it.
	must.Do(t, syscall.Mount("", "/run", "", syscall.MS_REMOUNT, "size=64m"))
	cluster.WithProduction(t, func(p *cluster.Production) {
		serveSiteDNS(t)
		test(bootMachine(t, p, 3))
	})
}

// bootMachine boots the host hN, with the address 10.0.0.1N.
func bootMachine(t *testing.T, p *cluster.Production, n int) *machine {
	t.Helper()
	m := &machine{Production: p, t: t, dir: t.TempDir(), name: fmt.Sprint("h", n), addr: fmt.Sprint("10.0.0.1", n)}
	m.createDisk()
	m.createCgroups()
	t.Cleanup(func() {
		if t.Failed() && m.nspawn != nil {
			journal, _ := m.try(`systemctl --failed
				journalctl -n 120 -u 'muster*' -u web -u dynamic -u nginx -u '*.target' | cut -c1-260`)
			t.Log(journal)
		}
		m.kill()
	})
	m.boot()
	return m
}

// shell runs shell code outside the host, in the machine's directory.
func (m *machine) shell(code string) {
	m.t.Helper()
	cmd := exec.Command("sh", "-ec", code)
	cmd.Dir = m.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		m.t.Fatalf("%s: %v\n%s", code, err, out)
	}
}

func (m *machine) createDisk() {
	m.shell(`mkdir upper work root docker
		mount -t overlay overlay -o lowerdir='` + *debianRoot + `',upperdir=upper,workdir=work root
		echo ` + m.name + ` > root/etc/hostname
		echo 127.0.0.1 localhost ` + m.name + ` > root/etc/hosts
		systemd-id128 new > root/etc/machine-id
		printf '%s\n' [Match] Name=host0 [Network] LinkLocalAddressing=no Address=` + m.addr + `/16 \
			Gateway=` + siteDNS + ` DNS=` + siteDNS + ` > root/etc/systemd/network/10-lan.network
		systemctl --quiet --root root enable systemd-networkd
		systemctl --quiet --root root mask apt-daily.timer apt-daily-upgrade.timer
		cp '` + *distDir + `'/muster_*.deb root/root/`)
	m.t.Cleanup(func() { m.shell("umount --lazy root") })
}

// createCgroups gives the host a control group of its own, because its systemd takes over the one
// that it starts in.
func (m *machine) createCgroups() {
	for _, hierarchy := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"} {
		if _, err := os.Stat(hierarchy + "/cgroup.procs"); err != nil {
			continue
		}
		if m.cgroups == nil {
			m.t.Cleanup(m.removeCgroups)
		}
		group := "muster-" + m.name + "-" + filepath.Base(filepath.Dir(m.dir))
		m.cgroups = append(m.cgroups, filepath.Join(hierarchy, group))
	}
}

func (m *machine) removeCgroups() {
	m.await("the host's processes have ended", func() (err error) {
		for _, group := range m.cgroups {
			var dirs []string
			_ = filepath.WalkDir(group, func(path string, d fs.DirEntry, err error) error { // the group may not exist
				if err == nil && d.IsDir() {
					dirs = append(dirs, path)
				}
				return nil
			})
			for _, dir := range slices.Backward(dirs) {
				err = errors.Join(err, os.Remove(dir))
			}
		}
		return err
	})
}

// boot starts the host, and waits until systemd has finished the boot.
func (m *machine) boot() {
	m.t.Helper()
	m.removeCgroups()
	script := `for group; do mkdir "$group"; echo $$ > "$group/cgroup.procs"; done
		exec systemd-nspawn --boot --directory root --machine ` + m.name + ` \
			--register=no --keep-unit --network-bridge br0 \
			--resolv-conf=off --link-journal=no --system-call-filter='@keyring bpf' --bind "$PWD/docker:/var/lib/docker" < /dev/null`
	env := []string{"SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1", "SYSTEMD_NSPAWN_API_VFS_WRITABLE=network", "SYSTEMD_NSPAWN_LOCK=0"}
	var err error
	m.nspawn, err = program.Start(program.NewOutput(), m.dir, env, "sh", append([]string{"-ec", script, "-"}, m.cgroups...)...)
	must.Do(m.t, err)
	m.await("the boot has finished", func() error {
		if m.nspawn.Ended() {
			m.t.Fatalf("the host did not boot:\n%s", m.nspawn.Log())
		}
		_, err := m.try("systemctl is-system-running | grep -E 'running|degraded' || { systemctl list-jobs; false; }")
		return err
	})
	m.run("! journalctl -b | grep 'ordering cycle'")
}

// init returns the process ID of the host's systemd, or "".
func (m *machine) init() string {
	out, _ := exec.Command("pgrep", "-P", strconv.Itoa(m.nspawn.Cmd.Process.Pid), "-x", "systemd").Output()
	return strings.TrimSpace(string(out))
}

func (m *machine) shutDown() {
	m.t.Helper()
	m.stop(syscall.Signal(38)) // SIGRTMIN+4 asks systemd to power off
}

// kill ends all the host's processes at once.
func (m *machine) kill() {
	m.t.Helper()
	m.stop(syscall.SIGKILL)
}

func (m *machine) stop(signal syscall.Signal) {
	m.t.Helper()
	if m.nspawn == nil {
		return
	}
	if pid, err := strconv.Atoi(m.init()); err == nil {
		must.Do(m.t, syscall.Kill(pid, signal))
	}
	if !m.nspawn.ExitsWithin(patience) {
		m.t.Fatalf("the host did not stop:\n%s", program.Tail(m.nspawn.Log()))
	}
	m.nspawn = nil
	m.await("the host's network device is gone", func() error {
		if exec.Command("ip", "link", "show", "vb-"+m.name).Run() == nil {
			return errors.New("it is still there")
		}
		return nil
	})
}

// survives calls check now, after a reboot, and after a kill.
func (m *machine) survives(check func()) {
	m.t.Helper()
	check()
	m.t.Log("rebooting")
	m.shutDown()
	m.boot()
	check()
	m.t.Log("killing the host")
	m.kill()
	m.boot()
	check()
}

// try runs shell code on the host, as root and without a terminal, and returns its output.
func (m *machine) try(code string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	// The option -e ignores a command that begins with "!", so scripts use the function not instead.
	cmd := exec.CommandContext(ctx, "nsenter", "--all", "--target", m.init(),
		"env", "-i", "--chdir=/root", "PATH=/usr/sbin:/usr/bin", "HOME=/root", "LANG=C.UTF-8", "bash", "-ec", "not() { ! \"$@\"; }\n"+code)
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s$ %s: %w\n%s", m.name, code, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

// run is like try, but the code must succeed.
func (m *machine) run(code string) string {
	m.t.Helper()
	out, err := m.try(code)
	must.Do(m.t, err)
	return out
}

// eventually is like run, but repeats the code until it succeeds.
func (m *machine) eventually(code string) {
	m.t.Helper()
	m.await("a command succeeds", func() error {
		_, err := m.try(code)
		return err
	})
}

// fails runs code that must fail with the given text in its output.
func (m *machine) fails(code, text string) {
	m.t.Helper()
	if out, err := m.try(code); err == nil || !strings.Contains(out, text) {
		m.t.Fatalf("%s$ %s: got %v, want a failure with %q\n%s", m.name, code, err, text, out)
	}
}

func (m *machine) await(what string, try func() error) {
	m.t.Helper()
	if err := cluster.Poll(context.Background(), patience, 200*time.Millisecond, try); err != nil {
		m.t.Fatalf("waiting until %s: %v", what, err)
	}
}

// add appends text to a file on the host, and creates the file if necessary.
func (m *machine) add(path, text string) {
	m.t.Helper()
	m.run(fmt.Sprintf("mkdir -p %s; cat >> %s <<'END OF FILE'\n%s\nEND OF FILE", filepath.Dir(path), path, strings.TrimSpace(text)))
}
