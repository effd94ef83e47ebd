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

func hugeMiB(t *testing.T) (size int) {
	t.Helper()
	rollup, err := os.ReadFile("/proc/self/smaps_rollup")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(rollup), "AnonHugePages:")
	if _, err := fmt.Sscan(rest, &size); err != nil {
		t.Fatal(err)
	}
	return size >> 10
}

func TestOnlyAHeapInUseGetsHugePages(t *testing.T) {
	if mode, _ := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled"); !bytes.Contains(mode, []byte("[madvise]")) {
		t.Skip("the system does not grant huge pages on request")
	}
	if err := unix.Madvise(nil, unix.MADV_COLLAPSE); err != nil {
		t.Skip("the kernel cannot move memory to huge pages:", err)
	}
	debug.FreeOSMemory()
	before := hugeMiB(t)
	used := bytes.Repeat([]byte{1}, busyHeadroom)
	defer runtime.KeepAlive(used)
	for _, c := range []struct {
		name string
		heap *heap
		want bool
	}{
		{"few pointers", &heap{scanned: hugeScan - 1}, false},
		{"idle", &heap{scanned: hugeScan, allocated: readMetric("/gc/heap/allocs:bytes")}, false},
		{"in use", &heap{scanned: hugeScan}, true},
	} {
		c.heap.keepHugePages()
		for paging := true; paging; <-time.After(time.Millisecond) {
			c.heap.mu.Lock()
			paging = c.heap.paging
			c.heap.mu.Unlock()
		}
		if added := hugeMiB(t) - before; (added > 0) != c.want {
			t.Errorf("%s: %d MiB have moved to huge pages", c.name, added)
		}
	}
}
