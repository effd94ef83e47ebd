//go:build unix

package terminal

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Interactive reports whether w is a terminal, and this process is part of a job that a shell with
// job control has started. It returns false if it cannot tell.
//
// A terminal alone does not imply a human reader: scripts parse the output of "ssh -t HOST CMD" and
// "docker exec -t". Those run the command in the process group of the session's leader, whereas an
// interactive shell gives each command line a group of its own.
func Interactive(w io.Writer) bool {
	if !Is(w) {
		return false
	}
	// sudo may run its command as a job on a new terminal, however sudo itself was started.
	if os.Getenv("SUDO_USER") != "" || os.Getenv("SUDO_COMMAND") != "" {
		return false
	}

	// An ID is 0 if it belongs to a process outside this PID namespace.
	group, groupErr := unix.Getpgid(0)
	session, sessionErr := unix.Getsid(0)
	if groupErr != nil || sessionErr != nil || group == 0 || session == 0 || group == session {
		return false
	}

	// In a script, timeout(1) creates a group for itself and its command, but leaves it in the
	// background.
	foreground, err := unix.IoctlGetInt(int(w.(*os.File).Fd()), unix.TIOCGPGRP)
	if group != os.Getpid() && (err != nil || foreground != group) {
		return false
	}
	return !slices.Contains(launchers, statusField(statusField(fmt.Sprint(group), "PPid"), "Name"))
}

// launchers lists programs that start a foreground job as a shell does, also for a script. Most are
// the init processes of containers, as in "docker run -t --init".
var launchers = []string{"sudo", "docker-init", "podman-init", "catatonit", "tini", "tini-static", "init"}

// statusField returns a field of /proc/PID/status, or "" if it cannot be read.
func statusField(pid, name string) string {
	status, _ := os.ReadFile("/proc/" + pid + "/status")
	for line := range strings.Lines(string(status)) {
		if value, ok := strings.CutPrefix(line, name+":"); ok {
			return strings.TrimSpace(value)
		}
	}
	return ""
}
