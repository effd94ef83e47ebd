package runtimetune

import (
	"fmt"
	"os"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const hugePage = 2 << 20

// UseHugePages moves the heap to huge pages, if the system grants them only on request. It uses
// about 3 ms of CPU time for each MiB that it has not moved before.
func UseHugePages() {
	mode, _ := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled")
	maps, _ := os.ReadFile("/proc/self/maps")
	if !strings.Contains(string(mode), "[madvise]") {
		return
	}
	object := uintptr(unsafe.Pointer(unsafe.SliceData(maps))) // lies in the heap
	for line := range strings.Lines(string(maps)) {
		var m mapping
		if _, err := fmt.Sscanf(line, "%x-%x", &m.start, &m.end); err != nil || object < m.start || object >= m.end {
			continue
		}
		for page := (m.start + hugePage - 1) &^ (hugePage - 1); page+hugePage <= m.end; page += hugePage {
			began := time.Now()
			// This fails before Linux 6.1, for unused memory, and if no huge page is free.
			_, _, _ = unix.Syscall(unix.SYS_MADVISE, page, hugePage, unix.MADV_COLLAPSE)
			if took := time.Since(began); took > 100*time.Microsecond {
				time.Sleep(took) // the call holds up the process's page faults
			}
		}
	}
}
