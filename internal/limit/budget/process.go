package budget

import (
	"cmp"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"strings"
)

// assumedMemory stands in for the memory of a system that has no /proc.
const assumedMemory = 4 << 30

// initialLimit is the value of GOMEMLIMIT. The process may change the runtime's limit later.
var initialLimit = debug.SetMemoryLimit(-1)

// ProcessMemory returns how many bytes this process may use: the smallest of the host's memory, the
// limits of the process's control groups, and GOMEMLIMIT.
func ProcessMemory() int64 { return min(UnthrottledMemory(), initialLimit) }

// UnthrottledMemory is like ProcessMemory, but ignores GOMEMLIMIT.
func UnthrottledMemory() int64 { return unthrottledMemory(os.DirFS("/")) }

// SystemMemory is like ProcessMemory, but ignores GOMEMLIMIT and memory.high, which a process can
// exceed and survive.
func SystemMemory() int64 { return systemMemory(os.DirFS("/")) }

// MemoryWithSwap returns SystemMemory plus the swap space that this process may use, or 0 if the
// system does not report its memory.
func MemoryWithSwap() int64 { return memoryWithSwap(os.DirFS("/")) }

func systemMemory(root fs.FS) int64 {
	host := cmp.Or(hostBytes(root, "MemTotal"), assumedMemory)
	return min(host, groupLimit(root, "memory.max", "memory.limit_in_bytes"))
}

// unthrottledMemory also counts memory.high, above which the kernel slows a process almost to a halt.
func unthrottledMemory(root fs.FS) int64 {
	return min(systemMemory(root), groupLimit(root, "memory.high", ""))
}

func memoryWithSwap(root fs.FS) int64 {
	if hostBytes(root, "MemTotal") == 0 {
		return 0
	}
	// Version 2 of control groups limits swap space, and version 1 the sum.
	swap := min(hostBytes(root, "SwapTotal"), groupLimit(root, "memory.swap.max", ""))
	return min(systemMemory(root)+swap, groupLimit(root, "", "memory.memsw.limit_in_bytes"))
}

// hostBytes returns a field of /proc/meminfo, or 0 if it is missing.
func hostBytes(root fs.FS, field string) int64 {
	data, _ := fs.ReadFile(root, "proc/meminfo")
	for line := range strings.Lines(string(data)) {
		var kib int64
		if _, err := fmt.Sscanf(line, field+": %d", &kib); err == nil {
			return kib << 10
		}
	}
	return 0
}

// groupLimit returns the lowest limit among the process's control groups. The arguments name the
// limit's file in each version of control groups, and are empty if a version has none.
func groupLimit(root fs.FS, version2, version1 string) int64 {
	limit := int64(math.MaxInt64)
	groups, _ := fs.ReadFile(root, "proc/self/cgroup")
	for line := range strings.Lines(string(groups)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controller, group, _ := strings.Cut(line, ":")
		file := map[string]string{"": version2, "memory": version1}[controller]
		// The limits of all enclosing groups apply too. A container sees its own group as the root.
		for dir, ok := path.Join("/", group), file != ""; ok; dir, ok = path.Dir(dir), dir != "/" {
			// A missing file sets no limit, and neither does the word "max".
			data, _ := fs.ReadFile(root, path.Join("sys/fs/cgroup", controller, dir, file))
			var n int64
			if _, err := fmt.Sscanf(string(data), "%d", &n); err == nil {
				limit = min(limit, n)
			}
		}
	}
	return limit
}
