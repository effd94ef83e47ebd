package chaos

import (
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// sandbox reruns the test in a sandbox with the given seed, and returns true there.
func sandbox(t *testing.T, seed uint64) bool {
	t.Helper()
	prereq.Namespaces(t)
	tun, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err != nil {
		prereq.Missing(t, "no /dev/net/tun", prereq.AsRoot)
	}
	tun.Close()
	return testcluster.Sandbox(t, fmt.Sprint("-seed=", seed))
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
