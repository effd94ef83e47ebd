//go:build unix

package systemd

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// systemd names the process for which the watchdog and the sockets are meant, and any other process
// disregards them. A child's ID is not known before it starts, so the child first runs this
// executable, which sets the variables and replaces itself with the program.

// delegateName is the argv[0] of that first step. Its arguments are the variables to set, the program's
// path, and the program's argv.
const delegateName = "systemd-delegate"

// The step runs from init, so that it skips the initialization of most other packages.
func init() {
	if len(os.Args) < 4 || os.Args[0] != delegateName {
		return
	}

	for name := range strings.SplitSeq(os.Args[1], ",") {
		_ = os.Setenv(name, strconv.Itoa(os.Getpid())) // the names are valid
		if name == "LISTEN_PID" {
			_ = os.Unsetenv("LISTEN_PIDFDID") // it identifies the parent too, and is optional
		}
	}

	err := syscall.Exec(os.Args[2], os.Args[3:], os.Environ())
	fmt.Fprintf(os.Stderr, "muster: command: exec %s: %v\n", os.Args[2], err)
	syscall.Exit(126)
}

// Delegate returns the path and argv with which to start a program, so that it takes over this
// process's watchdog and activated sockets. It returns its arguments if there are none. The child must
// inherit the environment.
func Delegate(path string, argv []string) (string, []string) {
	own := slices.DeleteFunc([]string{"LISTEN_PID", "WATCHDOG_PID"}, func(name string) bool { return !namesSelf(name) })
	if len(own) == 0 {
		return path, argv
	}

	self := "/proc/self/exe" // stays valid when an upgrade replaces the file
	if _, err := os.Stat(self); err != nil {
		self = os.Args[0]
	}
	return self, append([]string{delegateName, strings.Join(own, ","), path}, argv...)
}

// IsWatched reports whether the unit's watchdog expects notifications from this process.
func IsWatched() bool { return namesSelf("WATCHDOG_PID") }

func namesSelf(variable string) bool { return os.Getenv(variable) == strconv.Itoa(os.Getpid()) }
