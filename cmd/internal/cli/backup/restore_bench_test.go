package backup_test

import (
	"crypto/rand"
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
)

var restoreKeys = flag.Int("restore-keys", 10_000, "number of keys, and of commands, in BenchmarkRestore")

// BenchmarkRestore times `muster backup restore` for an encrypted base and a log that overwrites
// every key. Each command has its own entry, which is the slowest case.
func BenchmarkRestore(b *testing.B) {
	const limit = 30 * time.Second
	binary, n, h := must.Get(cluster.Build(b.TempDir())), *restoreKeys, replaytest.New(b)
	put := func(i int) machine.Command {
		return replaytest.Put(fmt.Sprintf("/bench/%09d", i), rand.Text()+rand.Text()+rand.Text()+rand.Text())
	}
	for i := range n {
		h.Entry(put(i))
		h.Pending, h.States = nil, nil
	}
	h.Base()
	for i := range n {
		h.Entry(put(i * 7919 % n))
		h.States = nil
		if i%1000 == 0 {
			h.Entry(machine.Command{Kind: machine.HashCheck, Body: machine.EncodeHashCheck(h.Machine.Index(), h.Machine.Hash())})
			h.Segment()
		}
	}
	h.Entry(put(0))
	h.Segment()
	h.Machine = nil

	for b.Loop() {
		start := time.Now()
		cmd := exec.CommandContext(b.Context(), binary, "backup", "restore", "--from", h.Dir, "--identity", h.KeyFile, "--data-dir", filepath.Join(b.TempDir(), "m"))
		out, err := cmd.CombinedOutput()
		if err != nil || !strings.Contains(string(out), fmt.Sprintf("Reached revision %d ", 2*n+2)) {
			b.Fatalf("%v: %s", err, out)
		}
		b.ReportMetric((cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds(), "cpu-s")
		if took := time.Since(start); took > limit {
			b.Errorf("restoring %d keys and %d commands took %v; the limit is %v", n, n, took, limit)
		}
	}
}
