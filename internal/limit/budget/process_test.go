package budget

import (
	"runtime/debug"
	"testing"
	"testing/fstest"
)

func TestSystemMemoryIsTheSmallestLimit(t *testing.T) {
	const host, groups = "MemTotal:        8388608 kB\nMemFree: 1 kB\n", "proc/self/cgroup"
	for name, c := range map[string]struct {
		files map[string]string
		want  int64
	}{
		"no limit":     {map[string]string{groups: "0::/a\n", "sys/fs/cgroup/a/memory.max": "max\n"}, 8 << 30},
		"container":    {map[string]string{groups: "0::/\n", "sys/fs/cgroup/memory.max": "1000\n"}, 1000},
		"parent group": {map[string]string{groups: "0::/a/b\n", "sys/fs/cgroup/a/memory.max": "1000\n", "sys/fs/cgroup/a/b/memory.max": "2000\n"}, 1000},
		"version 1":    {map[string]string{groups: "5:cpu:/\n4:memory:/docker/1\n", "sys/fs/cgroup/memory/memory.limit_in_bytes": "1000\n"}, 1000},
		"no proc":      {map[string]string{"proc/meminfo": ""}, assumedMemory},
	} {
		root := fstest.MapFS{"proc/meminfo": {Data: []byte(host)}}
		for file, text := range c.files {
			root[file] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := systemMemory(root); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

func TestMemoryWithSwapCountsOnlyTheSwapSpaceThatTheProcessMayUse(t *testing.T) {
	const host, v1, v2 = "MemTotal: 8 kB\nSwapTotal: 2 kB\n", "4:memory:/\n", "0::/\n"
	for name, c := range map[string]struct {
		host, groups string
		files        map[string]string
		want         int64
	}{
		"no proc":            {"", "", nil, 0},
		"no limit":           {host, v2, nil, 10 << 10},
		"no swap space":      {"MemTotal: 8 kB\n", v2, map[string]string{"memory.max": "1000"}, 1000},
		"all swap space":     {host, v2, map[string]string{"memory.max": "1000", "memory.swap.max": "max"}, 3048},
		"swapping forbidden": {host, v2, map[string]string{"memory.max": "1000", "memory.swap.max": "0"}, 1000},
		"version 1": {
			host, v1,
			map[string]string{"memory/memory.limit_in_bytes": "1000", "memory/memory.memsw.limit_in_bytes": "1500"},
			1500,
		},
	} {
		root := fstest.MapFS{"proc/meminfo": {Data: []byte(c.host)}, "proc/self/cgroup": {Data: []byte(c.groups)}}
		for file, text := range c.files {
			root["sys/fs/cgroup/"+file] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := memoryWithSwap(root); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

func TestALargeLedgerReportsPressureEarly(t *testing.T) {
	b := New(3 << 20)
	if tab := b.NewLedger(8<<30).Open(NewAllowance(0), func() string { return "a" }); !tab.Take(17<<20) || !b.Pressed() {
		t.Error("17 MiB of streams do not count as pressure")
	}
}

func TestProcessMemoryIgnoresALimitThatTheProcessSets(t *testing.T) {
	want := ProcessMemory()
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(want / 2))
	if got := ProcessMemory(); got != want {
		t.Errorf("got %d; want %d", got, want)
	}
}

func TestMemoryHighThrottlesButDoesNotKill(t *testing.T) {
	for _, c := range []struct {
		parent, own string
		want        int64
	}{{"max", "max", 4096}, {"max", "1000", 1000}, {"500", "1000", 500}, {"max", "5000", 4096}} {
		root := fstest.MapFS{
			"proc/meminfo":                  {Data: []byte("MemTotal: 8 kB\n")},
			"proc/self/cgroup":              {Data: []byte("0::/a/b\n")},
			"sys/fs/cgroup/a/memory.high":   {Data: []byte(c.parent)},
			"sys/fs/cgroup/a/b/memory.high": {Data: []byte(c.own)},
			"sys/fs/cgroup/a/b/memory.max":  {Data: []byte("4096")},
		}
		if got := unthrottledMemory(root); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
		// A join is refused by this limit.
		if got := memoryWithSwap(root); got != 4096 {
			t.Errorf("%+v: the process is killed at %d, want 4096", c, got)
		}
	}
}
