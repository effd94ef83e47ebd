package runtimetune

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const hugePage = 2 << 20

// UseHugePages moves the resident heap to huge pages, if the system grants them only on request. It uses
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
			if !isInUse(page) {
				continue
			}
			began := time.Now()
			// This fails before Linux 6.1, and if no huge page is free.
			_, _, _ = unix.Syscall(unix.SYS_MADVISE, page, hugePage, unix.MADV_COLLAPSE)
			if took := time.Since(began); took > 100*time.Microsecond {
				time.Sleep(took) // the call holds up the process's page faults
			}
		}
	}
}

// isInUse reports whether nearly all of a huge page's range is resident. Moving a range fills its
// gaps, and the runtime would never return that memory, believing that it had done so already.
func isInUse(page uintptr) bool {
	var vector [hugePage / 4096]byte
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, page, hugePage, uintptr(unsafe.Pointer(&vector)))
	resident := bytes.Count(vector[:], []byte{1}) * os.Getpagesize()
	return errno == 0 && resident >= hugePage*15/16
}
