package budget

import (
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
func ProcessMemory() int64 { return min(SystemMemory(), initialLimit) }

// SystemMemory is like ProcessMemory, but ignores GOMEMLIMIT, which a process can exceed and survive.
func SystemMemory() int64 { return systemMemory(os.DirFS("/")) }

func systemMemory(root fs.FS) int64 {
	// A missing file sets no limit, and neither does the word "max".
	read := func(name, format string) (n int64) {
		data, _ := fs.ReadFile(root, name)
		if _, err := fmt.Sscanf(string(data), format, &n); err != nil {
			return math.MaxInt64
		}
		return n
	}
	memory := int64(assumedMemory)
	if kib := read("proc/meminfo", "MemTotal: %d"); kib != math.MaxInt64 {
		memory = kib << 10
	}
	groups, _ := fs.ReadFile(root, "proc/self/cgroup")
	for line := range strings.Lines(string(groups)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controller, group, _ := strings.Cut(line, ":")
		file, ok := map[string]string{"": "memory.max", "memory": "memory.limit_in_bytes"}[controller]
		// The limits of all enclosing groups apply too. A container sees its own group as the root.
		for dir := path.Join("/", group); ok; dir, ok = path.Dir(dir), dir != "/" {
			memory = min(memory, read(path.Join("sys/fs/cgroup", controller, dir, file), "%d"))
		}
	}
	return memory
}
