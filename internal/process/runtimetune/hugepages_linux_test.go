package runtimetune

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// memoryMiB returns a field of the process's memory statistics.
func memoryMiB(t *testing.T, field string) (size int) {
	t.Helper()
	rollup, err := os.ReadFile("/proc/self/smaps_rollup")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(rollup), field+":")
	if _, err := fmt.Sscan(rest, &size); err != nil {
		t.Fatal(err)
	}
	return size >> 10
}

func requireHugePages(t *testing.T) {
	t.Helper()
	if mode, _ := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled"); !bytes.Contains(mode, []byte("[madvise]")) {
		t.Skip("the system does not grant huge pages on request")
	}
	if _, _, err := unix.Syscall(unix.SYS_MADVISE, 0, 0, unix.MADV_COLLAPSE); err != 0 {
		t.Skip("the kernel cannot move memory to huge pages:", err)
	}
}

func TestHugePagesDoNotBringBackReturnedMemory(t *testing.T) {
	requireHugePages(t)
	var all, kept [][]byte
	for i := range 1000 {
		all = append(all, bytes.Repeat([]byte{1}, 128<<10))
		if i%10 == 0 {
			kept = append(kept, all[i])
		}
	}
	clear(all)
	debug.FreeOSMemory()
	before := memoryMiB(t, "Anonymous")
	UseHugePages()
	if added := memoryMiB(t, "Anonymous") - before; added > 16 {
		t.Errorf("%d MiB have become resident again", added)
	}
	runtime.KeepAlive(kept)
}

func TestOnlyAHeapInUseGetsHugePages(t *testing.T) {
	requireHugePages(t)
	debug.FreeOSMemory()
	before := memoryMiB(t, "AnonHugePages")
	used := bytes.Repeat([]byte{1}, busyHeadroom)
	defer runtime.KeepAlive(used)
	for _, c := range []struct {
		name string
		heap *heap
		want bool
	}{
		{"few pointers", &heap{scanned: largeScan - 1}, false},
		{"idle", &heap{scanned: largeScan, allocated: readMetric("/gc/heap/allocs:bytes")}, false},
		{"in use", &heap{scanned: largeScan}, true},
	} {
		c.heap.keepHugePages()
		for paging := true; paging; <-time.After(time.Millisecond) {
			c.heap.mu.Lock()
			paging = c.heap.paging
			c.heap.mu.Unlock()
		}
		if added := memoryMiB(t, "AnonHugePages") - before; (added > 0) != c.want {
			t.Errorf("%s: %d MiB have moved to huge pages", c.name, added)
		}
	}
}
