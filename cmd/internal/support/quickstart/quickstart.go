// Package quickstart runs the first moments of "muster ctl" on one processor. They are all that most
// of its commands take. Importing the package is enough.
//
// It works from init, because the initializers of dependencies are most of such a command's cost. Go
// initializes a package soon after its imports, so this one must import little.
//
// Child processes do not inherit the setting.
package quickstart

import (
	"os"
	"runtime"
	"time"
)

// duration is how long a command stays on one processor.
const duration = 100 * time.Millisecond

func init() {
	if isCtl(os.Args) {
		useOneProcessor()
	}
}

func isCtl(argv []string) bool {
	const alias = "etcdctl"
	if len(argv) < 2 {
		return false
	}
	return argv[1] == "ctl" || argv[0][max(0, len(argv[0])-len(alias)):] == alias
}

// useOneProcessor sets GOMAXPROCS to 1 for a while, unless the user has set it. During a single
// request, other processors would only spin and wake threads.
func useOneProcessor() {
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(1)
		// Without the closure, this would be a system goroutine, for which synctest does not wait.
		time.AfterFunc(duration, func() { runtime.SetDefaultGOMAXPROCS() })
	}
}
