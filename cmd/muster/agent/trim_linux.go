package agent

import (
	"fmt"
	"os"
	"strings"
	"syscall"
)

// unmapStartupCode drops the executable's read-only pages from the resident set. Package initialization touches most of them, also those of
// the server and of every other command. They remain in the page cache, where the kernel reclaims them first, and pages in use fault back in.
func unmapStartupCode() {
	exe, err := os.Executable()
	if err != nil {
		return
	}
	mappings, _ := os.ReadFile("/proc/self/smaps")
	var from, to uintptr
	readOnly := false
	for line := range strings.Lines(string(mappings)) {
		switch f := strings.Fields(line); {
		case len(f) < 2:
		case !strings.HasSuffix(f[0], ":"): // a mapping's first line
			_, err := fmt.Sscanf(f[0], "%x-%x", &from, &to)
			readOnly = err == nil && strings.HasPrefix(f[1], "r-") && strings.HasSuffix(line, " "+exe+"\n")
		case f[0] == "Anonymous:" && f[1] != "0": // relocations or breakpoints, which the file doesn't have
			readOnly = false
		case f[0] == "Swap:" && f[1] == "0" && readOnly:
			_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, from, to-from, syscall.MADV_DONTNEED) // a failure only leaves the pages mapped
		}
	}
}
