package e2e

import (
	"bufio"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A volume is a small private file system, accessed through the process that holds its mount
// namespace. It disappears when that process exits.
type volume struct {
	Dir string
	in  *bufio.Writer
	out *bufio.Reader
}

func newVolume(t *testing.T, size string) *volume {
	t.Helper()
	prereq.Namespaces(t)
	at := t.TempDir()
	args := []string{"-rm", "sh", "-c", `while read -r line; do eval "$line" 2>&1; echo "done $?"; done`}
	cmd := exec.Command("unshare", args...)
	cmd.SysProcAttr = program.WithParent()
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatalf("cannot create a mount namespace: %v", err)
	}
	t.Cleanup(func() {
		stdin.Close()
		cmd.Wait()
	})
	v := &volume{Dir: filepath.Join("/proc", fmt.Sprint(cmd.Process.Pid), "root", at), in: bufio.NewWriter(stdin), out: bufio.NewReader(stdout)}
	if err := v.do("mount -t tmpfs -o size=" + size + " tmpfs " + at); err != nil {
		t.Fatalf("no file system may be mounted here, not even in a namespace (%v)", err)
	}
	return v
}

// mount changes the file system's options.
func (v *volume) mount(t *testing.T, options string) {
	t.Helper()
	_, inside, _ := strings.Cut(v.Dir, "/root")
	if err := v.do("mount --options-mode ignore -o remount," + options + " " + inside); err != nil {
		t.Fatal(err)
	}
}

func (v *volume) do(command string) error {
	if _, err := v.in.WriteString(command + "\n"); err != nil {
		return err
	}
	if err := v.in.Flush(); err != nil {
		return err
	}
	said := ""
	for {
		line, err := v.out.ReadString('\n')
		if err != nil {
			return fmt.Errorf("%s: %w %s", command, err, said)
		}
		if line == "done 0\n" {
			return nil
		}
		if strings.HasPrefix(line, "done ") {
			return fmt.Errorf("%s: %s", command, said)
		}
		said += line
	}
}

func TestFullDiskStopsMemberWithoutLosingAcknowledgedWrites(t *testing.T) {
	v := newVolume(t, "150m")
	m := newMember(t, "m1")
	m.Dir = filepath.Join(v.Dir, "data")
	m.Start(t)
	cl := connect(t, m.Client)
	value := strings.Repeat("x", 1<<20)
	acked := 0
	for {
		if _, err := cl.Put(within(t, waitTimeout), fmt.Sprintf("k%04d", acked), value); err != nil {
			t.Logf("the put after %d MiB: %v", acked, err)
			break
		}
		if acked++; acked > 300 {
			t.Fatal("the disk did not fill up")
		}
	}
	m.Wait(t, waitTimeout)
	requireRefusal(t, result{m.Cmd.ProcessState.ExitCode(), "", m.Log()}, 1, "no space left on device", m.Dir, "free up disk space")
	// A restart on the full disk reports the same error and damages nothing.
	requireStartFails(t, m, 1, "no space left on device", m.Dir)
	v.mount(t, "size=800m")
	m.Start(t)
	cl = connect(t, m.Client)
	r := get(t, cl, "k", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if len(r.Kvs) < acked || len(r.Kvs) > acked+1 {
		t.Errorf("got %d keys, but %d were acknowledged", len(r.Kvs), acked)
	}
	put(t, cl, "k", "goes on")
	if state, _ := m.Stop(t); !state.Success() && state.ExitCode() > 0 {
		t.Errorf("stop: %v", state)
	}
}

// A restart must work on an almost full disk. In particular, it must not need room for a whole new
// log segment.
func TestAMemberOnAnAlmostFullDiskStartsAgain(t *testing.T) {
	v := newVolume(t, "160m")
	m := newMember(t, "m1")
	m.Dir = filepath.Join(v.Dir, "data")
	m.Start(t)
	cl, value := connect(t, m.Client), strings.Repeat("x", 1<<20)
	for i := range 70 { // reach the second 64 MiB segment; a third does not fit
		put(t, cl, fmt.Sprintf("k%04d", i), value)
	}
	m.Stop(t)
	m.Start(t)
	put(t, connect(t, m.Client), "k", "after a stop")
	if err := v.do("cat /dev/zero > " + filepath.Join(filepath.Dir(m.Dir), "ballast") + " 2> /dev/null; true"); err != nil {
		t.Fatal(err)
	}
	m.Kill()
	m.Start(t)
	cl = connect(t, m.Client)
	put(t, cl, "k", "on a full disk")
	if n := len(get(t, cl, "k", clientv3.WithPrefix(), clientv3.WithKeysOnly()).Kvs); n != 71 {
		t.Errorf("got %d keys, want 71", n)
	}
}

func TestAReadOnlyDiskIsRefusedAtStart(t *testing.T) {
	v := newVolume(t, "150m")
	m := newMember(t, "m1")
	m.Dir = filepath.Join(v.Dir, "data")
	v.mount(t, "ro")
	requireStartFails(t, m, 1, "read-only file system", m.Dir)
	v.mount(t, "rw")
	m.Start(t)
	put(t, connect(t, m.Client), "k", "v")
	m.Kill()
	v.mount(t, "ro")
	requireStartFails(t, m, 1, "read-only file system", m.Dir)
	v.mount(t, "rw")
	m.Start(t)
	if kv := get(t, connect(t, m.Client), "k").Kvs; len(kv) != 1 {
		t.Errorf("reading the earlier write: %v", kv)
	}
}
