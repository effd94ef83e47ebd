// Package cgroup limits the CPU time or the memory of child processes. It needs root on Linux.
// It works with both versions of control groups, and changes only the groups that it has created.
package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// A Group is a control group.
type Group struct {
	dir string
	v1  bool
}

// New creates a group without a limit. The controller is "cpu" or "memory".
func New(controller string) (*Group, error) {
	parent, v1, err := findParent(os.DirFS("/"), controller)
	if err != nil {
		return nil, err
	}

	g := &Group{v1: v1}
	if g.dir, err = os.MkdirTemp("/"+parent, "muster-"); err != nil {
		return nil, fmt.Errorf("cannot create a control group, which needs root: %w", err)
	}
	return g, nil
}

// Command returns a command line that runs args in the group.
func (g *Group) Command(args ...string) []string {
	return append([]string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(g.dir, "cgroup.procs")}, args...)
}

// LimitCPU lets the group's processes use the given number of cores together.
func (g *Group) LimitCPU(cores float64) error {
	const period, smallest = 50_000, 1000 // in microseconds
	quota := max(smallest, int(cores*period))
	if g.v1 {
		return errors.Join(g.set("cpu.cfs_period_us", period), g.set("cpu.cfs_quota_us", quota))
	}
	return g.set("cpu.max", quota, period)
}

func (g *Group) set(file string, values ...any) error {
	// With O_CREATE, a missing file would be reported as a missing permission.
	f, err := os.OpenFile(filepath.Join(g.dir, file), os.O_WRONLY, 0)
	if err != nil {
		return err
	}

	_, err = fmt.Fprint(f, values...)
	return errors.Join(err, f.Close())
}

// Remove removes the group, whose processes must have ended.
func (g *Group) Remove() error { return os.Remove(g.dir) }
