package chaos

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
)

// sandbox reruns the test in a sandbox with the given seed, and returns true there. If the machine
// lacks a prerequisite, it skips the short run and fails a long one.
func sandbox(t *testing.T, seed uint64) bool {
	t.Helper()
	if err := checkSandboxSupport(); err != nil {
		if *stormTime == 0 {
			t.Skip(err)
		}
		t.Fatal(err)
	}
	return testcluster.Sandbox(t, fmt.Sprint("-seed=", seed))
}

// checkSandboxSupport returns an error that names a missing prerequisite, if any.
func checkSandboxSupport() error {
	for tool, pkg := range map[string]string{"ip": "iproute2", "nsenter": "util-linux", "unshare": "util-linux"} {
		if _, err := exec.LookPath(tool); err != nil {
			return fmt.Errorf("chaos needs the command %s: apt-get install %s", tool, pkg)
		}
	}
	f, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("chaos needs network devices of its own (%w): run it as root, on a kernel with CONFIG_TUN", err)
	}
	return f.Close()
}

// A volume is a resizable file system that is removed with the sandbox.
type volume struct{ dir string }

// volumeSize is large enough for the log written between two checkpoints, plus the older log
// entries that a member retains.
const volumeSize = 2 << 30

func newVolume(t *testing.T) volume {
	t.Helper()
	v := volume{dir: t.TempDir()}
	if err := unix.Mount("tmpfs", v.dir, "tmpfs", 0, fmt.Sprintf("size=%d", volumeSize)); err != nil {
		t.Fatalf("mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(v.dir, unix.MNT_DETACH) })
	return v
}

// fill shrinks the volume to the space in use.
func (v volume) fill() error {
	var st unix.Statfs_t
	if err := unix.Statfs(v.dir, &st); err != nil {
		return err
	}
	return v.resize(int64(st.Blocks-st.Bfree) * st.Bsize)
}

func (v volume) resize(bytes int64) error {
	return unix.Mount("tmpfs", v.dir, "tmpfs", unix.MS_REMOUNT, fmt.Sprintf("size=%d", bytes))
}
