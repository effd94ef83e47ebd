package cgroup

import (
	"os"
	"path/filepath"
	"testing"
)

// A machine has only one version of the controller, so ordinary files stand in for the kernel's.
func TestMemoryIsLimitedAndReadInBothVersions(t *testing.T) {
	type contents struct{ before, after string }
	for v1, files := range map[bool]map[string]contents{
		true: { // without accounting for swap
			"memory.limit_in_bytes": {after: "4096"},
			"memory.swappiness":     {after: "0"},
			"memory.stat":           {before: "total_cache 9\ntotal_rss 7\ntotal_rss_huge 0\n"},
			"memory.oom_control":    {before: "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"},
		},
		false: {
			"memory.max":      {after: "4096"},
			"memory.swap.max": {after: "0"},
			"memory.stat":     {before: "anon 7\nfile 9\nanon_thp 0\n"},
			"memory.events":   {before: "max 5\noom 3\noom_kill 2\noom_group_kill 0\n"},
		},
	} {
		g := &Group{dir: t.TempDir(), v1: v1}
		for name, c := range files {
			if err := os.WriteFile(filepath.Join(g.dir, name), []byte(c.before), 0o600); err != nil {
				t.Fatal(err)
			}
		}

		if err := g.LimitMemory(4096); err != nil {
			t.Fatal(err)
		}
		for name, c := range files {
			if got, _ := os.ReadFile(filepath.Join(g.dir, name)); c.after != "" && string(got) != c.after {
				t.Errorf("%s is %q, want %q", name, got, c.after)
			}
		}

		if got, err := g.readAnonymous(); got != 7 {
			t.Errorf("v1=%v: got %d bytes (%v), want 7", v1, got, err)
		}
		if got, err := g.CountOOMKills(); got != 2 {
			t.Errorf("v1=%v: got %d kills (%v), want 2", v1, got, err)
		}
	}
}
