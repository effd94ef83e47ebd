package runtimetune

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// UnmapIdleCode removes the executable's unmodified pages from the process's resident set. The
// kernel maps a page again, from the page cache, when it is next used.
//
// Starting the binary initializes every command and so touches most of the file. A daemon that
// calls UnmapIdleCode after its startup keeps only the pages that it goes on to use.
func UnmapIdleCode() {
	executable, err := os.Executable()
	if err != nil {
		return
	}
	smaps, err := os.Open("/proc/self/smaps")
	if err != nil {
		return
	}
	defer smaps.Close()
	for _, m := range cleanMappings(smaps, executable) {
		// A failure, such as for locked memory, only leaves the pages resident.
		_, _, _ = unix.Syscall(unix.SYS_MADVISE, m.start, m.end-m.start, unix.MADV_DONTNEED)
	}
}

type mapping struct{ start, end uintptr }

// cleanMappings returns the read-only mappings of file that have no private copy of any page, in
// memory or in swap. Discarding such a copy would undo a relocation or a debugger's breakpoint.
func cleanMappings(smaps io.Reader, file string) (clean []mapping) {
	var current mapping
	var eligible bool
	for lines := bufio.NewScanner(smaps); lines.Scan(); {
		switch fields := strings.Fields(lines.Text()); {
		case len(fields) < 2:
		case !strings.HasSuffix(fields[0], ":"): // the first line of a mapping
			_, err := fmt.Sscanf(fields[0], "%x-%x", &current.start, &current.end)
			eligible = err == nil && !strings.Contains(fields[1], "w") && strings.HasSuffix(lines.Text(), " "+file)
		case fields[0] == "Anonymous:", fields[0] == "Swap:":
			eligible = eligible && fields[1] == "0"
		case fields[0] == "VmFlags:" && eligible: // the last line of a mapping
			clean = append(clean, current)
		}
	}
	return clean
}
