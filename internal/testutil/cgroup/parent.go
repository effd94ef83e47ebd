package cgroup

import (
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
)

const mountPoint = "sys/fs/cgroup"

// findParent returns the directory of the group in which to create groups with a controller.
//
// In version 1, that is the caller's own group, whose limits therefore still apply. In version 2, a
// group that has processes cannot delegate controllers, so it is the nearest ancestor that does.
func findParent(root fs.FS, controller string) (dir string, v1 bool, err error) {
	groups, err := fs.ReadFile(root, "proc/self/cgroup")
	if err != nil {
		return "", false, fmt.Errorf("control groups need Linux: %w", err)
	}

	if own, ok := findOwnGroup(string(groups), controller); ok {
		if _, err := fs.Stat(root, path.Join(mountPoint, controller, own)); err != nil {
			own = "/" // a container sees its own group as the root
		}
		return path.Join(mountPoint, controller, own), true, nil
	}

	for group, ok := findOwnGroup(string(groups), ""); ok; group, ok = path.Dir(group), group != "/" {
		dir = path.Join(mountPoint, group)
		delegated, _ := fs.ReadFile(root, path.Join(dir, "cgroup.subtree_control")) // it may be hidden
		if slices.Contains(strings.Fields(string(delegated)), controller) {
			return dir, false, nil
		}
	}
	return "", false, fmt.Errorf("no control group delegates the %[1]s controller: write +%[1]s to "+
		"/%[2]s/cgroup.subtree_control, after moving a container's processes into a subgroup", controller, mountPoint)
}

// findOwnGroup looks up a controller in the text of /proc/self/cgroup. The empty name stands for
// all controllers of version 2.
func findOwnGroup(groups, controller string) (group string, found bool) {
	for line := range strings.Lines(groups) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) == 3 && slices.Contains(strings.Split(fields[1], ","), controller) {
			return path.Join("/", fields[2]), true
		}
	}
	return "", false
}
