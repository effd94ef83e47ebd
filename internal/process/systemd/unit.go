package systemd

import (
	"context"
	"os"
	"slices"
	"strings"
)

// ChildrenMayNotify reports whether this process runs in a unit with NotifyAccess=all. It returns
// false if systemd does not answer.
func ChildrenMayNotify(ctx context.Context) bool {
	if !supervised() {
		return false
	}

	cgroups, _ := os.ReadFile("/proc/self/cgroup") // on failure, all units are searched
	args := []string{"show", "--property=InvocationID,NotifyAccess", unitPattern(string(cgroups))}
	if os.Getenv("MANAGERPID") != "" { // only a user's service manager sets it
		args = append(args, "--user")
	}

	invocation := os.Getenv("INVOCATION_ID")
	for unit := range strings.SplitSeq(query(ctx, args...), "\n\n") {
		if properties := parseProperties(unit); properties["InvocationID"] == invocation {
			return properties["NotifyAccess"] == "all"
		}
	}
	return false
}

// unitPattern returns the service that the text of /proc/PID/cgroup names. A cgroup namespace hides
// it, and the result then matches all services.
func unitPattern(cgroups string) string {
	for line := range strings.Lines(cgroups) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) < 3 || (fields[1] != "" && fields[1] != "name=systemd") {
			continue
		}
		// A user's services lie below user@UID.service, so the innermost one counts.
		for _, name := range slices.Backward(strings.Split(fields[2], "/")) {
			if strings.HasSuffix(name, ".service") {
				return strings.TrimPrefix(name, "_") // systemd escapes some names
			}
		}
	}
	return "*.service"
}

// parseProperties parses what 'systemctl show' prints for one unit.
func parseProperties(text string) map[string]string {
	properties := map[string]string{}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		properties[name] = value
	}
	return properties
}
