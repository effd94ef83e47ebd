package datadir

import (
	"errors"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/files/vfs"
)

// An unreadable start counter must not be reset to 1, because the member would then reuse command
// IDs.
func TestUnreadableStartCounterIsAnError(t *testing.T) {
	mem := vfs.NewMem()
	for want := uint64(1); want <= 2; want++ {
		if first, err := CountStart(mem, "/"); err != nil || first != want<<40 {
			t.Fatalf("start %d: got %d, %v", want, first>>40, err)
		}
	}
	failing := vfs.NewFault(mem, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead {
			return syscall.EIO
		}
		return nil
	})
	if first, err := CountStart(failing, "/"); !errors.Is(err, syscall.EIO) {
		t.Fatalf("got %d, %v, want the read error", first>>40, err)
	}
	if first, err := CountStart(mem, "/"); err != nil || first != 3<<40 {
		t.Fatalf("got %d, %v, want 3", first>>40, err)
	}
}

func TestAStartIsCountedOnAFullDisk(t *testing.T) {
	mem := vfs.NewMem()
	for want := uint64(1); want <= 3; want++ {
		if first, err := CountStart(mem, "/"); err != nil || first != want<<40 {
			t.Fatalf("start %d: got %d, %v", want, first>>40, err)
		}
		mem.SetCapacity(8)
	}
}
