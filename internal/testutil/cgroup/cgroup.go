// Package cgroup limits the CPU time or the memory of child processes. It needs root on Linux.
package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

const root = "/sys/fs/cgroup"

// A Group is a control group.
type Group struct {
	dir string
	v1  bool
}

// New creates a group without a limit. The controller is "cpu" or "memory".
func New(controller string) (*Group, error) {
	parent := filepath.Join(root, controller)
	_, err := os.Stat(filepath.Join(parent, "tasks"))
	g := &Group{v1: err == nil}
	if !g.v1 {
		parent = root
	}

	if g.dir, err = os.MkdirTemp(parent, "muster-"); err != nil {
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

// LimitMemory has a process killed if the group needs more than the given number of bytes.
func (g *Group) LimitMemory(bytes int) error {
	if g.v1 {
		return g.set("memory.limit_in_bytes", bytes)
	}
	return g.set("memory.max", bytes)
}

func (g *Group) set(file string, values ...any) error {
	return os.WriteFile(filepath.Join(g.dir, file), fmt.Append(nil, values...), 0o600)
}

// Remove removes the group, whose processes must have ended.
func (g *Group) Remove() error { return os.Remove(g.dir) }
