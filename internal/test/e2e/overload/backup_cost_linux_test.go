package overload

import (
	"flag"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/musterhq/muster/internal/limit/budget"
	resources "github.com/musterhq/muster/internal/load/process"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
)

var (
	backupRound  = flag.Duration("backup-round", 0, "how long each round of TestBackupCost writes (make bench-backup)")
	backupRounds = flag.Int("backup-rounds", 5, "how many pairs of rounds TestBackupCost runs")
)

// backupClients is the number of concurrent writers.
const backupClients = 200

// startBackupRunner starts a runner with a new archive, and waits until it has stored a base.
func startBackupRunner(t *testing.T, m *harness.Member) *harness.Process {
	t.Helper()
	dir, key := t.TempDir(), harness.Must[*age.X25519Identity](t)(age.GenerateX25519Identity())
	p := harness.Start(t, program.NewOutput(), "", nil, harness.Muster, "backup", "run", "--endpoints", m.Client,
		"--to", dir, "--data-dir", t.TempDir(),
		"--recipient", key.Recipient().String())
	harness.Eventually(t, "the runner stores a base", func() bool {
		return len(harness.Must[[]string](t)(filepath.Glob(filepath.Join(dir, "*", "base", "*.age")))) > 0
	})
	return p
}

// openLogStreams returns the number of a member's open Backup.Log calls.
func openLogStreams(t *testing.T, m *harness.Member) (open float64) {
	t.Helper()
	for line := range strings.Lines(harness.Metrics(t, m)) {
		if !strings.Contains(line, `grpc_method="Log",grpc_service="musterpb.Backup"`) {
			continue
		}
		name, _, _ := strings.Cut(line, "{")
		sign := map[string]float64{"grpc_server_started_total": 1, "grpc_server_handled_total": -1}[name]
		open += sign * harness.Must[float64](t)(strconv.ParseFloat(strings.Fields(line)[1], 64))
	}
	return open
}

func TestBackupCostInCPU(t *testing.T) {
	if *backupRound == 0 {
		t.Skip("run make bench-backup")
	}
	perPut := map[bool][]time.Duration{}
	for round := range 2 * *backupRounds {
		// The order is without, with, with, without and so on, so that a drift affects both alike.
		backup := (round+1)&2 != 0
		t.Run(fmt.Sprintf("round=%d,backup=%t", round/2+1, backup), func(t *testing.T) {
			c := harness.StartCluster(t, 1)
			m := c.Members[0]
			if backup {
				startBackupRunner(t, m)
			}
			before := harness.Must[time.Duration](t)(resources.CPU(m.Cmd.Process.Pid))
			report := flood(t, c, "k", backupClients, *backupRound)
			used := harness.Must[time.Duration](t)(resources.CPU(m.Cmd.Process.Pid)) - before
			if len(report.Errors) > 0 || backup && openLogStreams(t, m) != 1 {
				t.Fatalf("writes failed (%v), or the runner does not follow the member", report.Errors)
			}
			perPut[backup] = append(perPut[backup], used/time.Duration(report.Done))
			t.Logf("%v of the member's CPU per put, at %.0f puts/s", used/time.Duration(report.Done), report.perSecond(report.Done))
		})
	}
	if t.Failed() {
		return
	}
	without, with := harness.Median(perPut[false]), harness.Median(perPut[true])
	added := 100 * (float64(with)/float64(without) - 1)
	t.Logf("median CPU per put: %v without backup, %v with backup (%+.1f %%)", without, with, added)
	if added > 5 {
		t.Errorf("backup adds %.1f %%, want at most 5 %%", added)
	}
}

// The writes make the member grow by far more than a runner may cost. The test therefore measures
// how much memory the member frees when the stalled runner goes away.
func TestBackupCostOfAStalledRunner(t *testing.T) {
	if *backupRound == 0 {
		t.Skip("run make bench-backup")
	}
	c := harness.StartCluster(t, 1, "--enable-pprof")
	m := c.Members[0]
	heap := func() float64 {
		for range 2 { // the second collection empties the pools
			harness.MustRequest(t, "", "GET", m.Client+"/debug/pprof/heap?gc=1", "")
		}
		return harness.Metric(t, m, "go_memstats_heap_alloc_bytes") / (1 << 20)
	}
	runner := startBackupRunner(t, m)
	runner.Signal(t, syscall.SIGSTOP)
	report := flood(t, c, "k", backupClients, min(*backupRound, budget.StallTime/2))
	stalled := heap()
	if openLogStreams(t, m) != 1 {
		t.Fatal("the stream ended before the measurement")
	}
	// The member must end the stream by itself.
	for deadline := time.Now().Add(2 * budget.StallTime); openLogStreams(t, m) > 0; <-time.After(time.Second) {
		if time.Now().After(deadline) {
			t.Fatal("the member does not end the stalled stream")
		}
	}
	runner.Signal(t, syscall.SIGKILL)
	runner.Wait(t, harness.WaitTimeout)
	cost := stalled - heap()
	t.Logf("a runner that was stopped during %d puts (%d MiB) cost the member %.1f MiB", report.Done, report.Done*floodValue>>20, cost)
	if cost >= 32 {
		t.Errorf("a stalled runner costs %.1f MiB, want less than 32 MiB", cost)
	}
}
