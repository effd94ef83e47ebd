package cgroup

import (
	"testing"
	"testing/fstest"
)

func TestGroupsAreCreatedAsNearToTheCallerAsPossible(t *testing.T) {
	root := fstest.MapFS{
		"sys/fs/cgroup/cpu/job/tasks":                    {},
		"sys/fs/cgroup/cgroup.subtree_control":           {Data: []byte("cpu memory\n")},
		"sys/fs/cgroup/slice/cgroup.subtree_control":     {Data: []byte("cpuset memory\n")},
		"sys/fs/cgroup/slice/job/cgroup.subtree_control": {},
	}
	for _, c := range []struct {
		groups, controller, want string
		v1                       bool
	}{
		{"2:cpuset:/\n1:cpu,cpuacct:/job\n0::/\n", "cpu", "sys/fs/cgroup/cpu/job", true},
		{"1:cpu:/container\n", "cpu", "sys/fs/cgroup/cpu", true},
		{"0::/slice/job\n", "memory", "sys/fs/cgroup/slice", false},
		{"0::/slice/job\n", "cpu", "sys/fs/cgroup", false},
		{"0::/slice/job\n", "io", "", false},
	} {
		root["proc/self/cgroup"] = &fstest.MapFile{Data: []byte(c.groups)}
		got, v1, err := findParent(root, c.controller)
		if got != c.want || v1 != c.v1 || (err != nil) != (c.want == "") {
			t.Errorf("%s in %q: got %q, %v, %v; want %q, %v", c.controller, c.groups, got, v1, err, c.want, c.v1)
		}
	}
}
