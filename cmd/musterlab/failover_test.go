package main

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// callAt returns a call with times in milliseconds. Its outcome is "ok", "refused" or "unknown".
func callAt(operation string, member int, began, ended int64, outcome string) call {
	c := call{Operation: operation, Member: member, Began: time.UnixMilli(began), Ended: time.UnixMilli(ended)}
	if outcome != "ok" {
		c.Error, c.Unknown = outcome, outcome == "unknown"
	}
	return c
}

func TestARoundReportsTheSurvivorsLongestPausesAndAllUnknownWrites(t *testing.T) {
	round := failoverRound{survivors: 2, failedAt: time.UnixMilli(1000), calls: []call{
		callAt(opWrite, 0, 0, 10, "ok"),
		callAt(opWrite, 0, 20, 900, "unknown"), // before the fault
		callAt(opWrite, 0, 980, 990, "ok"),
		callAt(opWrite, 0, 1000, 1200, "unknown"),
		callAt(opWrite, 0, 1200, 1210, "refused"),
		callAt(opWrite, 0, 1220, 1290, "ok"),
		callAt(opWrite, 1, 980, 990, "ok"),
		callAt(opWrite, 1, 1000, 1100, "ok"),
		callAt(opWrite, 2, 980, 990, "ok"),
		callAt(opWrite, 2, 1000, 2000, "unknown"),
		callAt(opWrite, 2, 2000, 3000, "unknown"),
		callAt(opWrite, 2, 3000, 4000, "refused"),
		callAt(opRead, 0, 980, 990, "ok"),
		callAt(opRead, 0, 1000, 1040, "ok"),
		callAt(opLock, 1, 980, 990, "ok"),
		callAt(opLock, 1, 1000, 1490, "unknown"), // never recovers
	}}
	series := failoverSeries{fault: "kill", kind: kindMuster, rounds: []roundResult{round.summarize(), {}}}
	want := []string{"kill", "muster", "2", "0.150 / 0.300", "0.025 / 0.050", "0.250 / 0.500", "1", "2", "1"}
	if got := series.cells(); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRecoveryNeedsNewSuccessesOfEverySurvivingClient(t *testing.T) {
	var steady []call
	for _, began := range []int64{100, 120} {
		for _, operation := range operations {
			steady = append(steady, callAt(operation, 0, began, began+5, "ok"))
		}
	}
	then := func(c call) []call { return append(slices.Clone(steady), c) }
	for _, tc := range []struct {
		name  string
		calls []call
		since int64
		want  bool
	}{
		{"all succeed", steady, 90, true},
		{"calls began before the fault", steady, 102, false},
		{"a client has one success", steady[:len(steady)-1], 90, false},
		{"a client fails again", then(callAt(opRead, 0, 140, 145, "unknown")), 90, false},
		{"the failed member's writer fails", then(callAt(opWrite, 1, 140, 145, "unknown")), 90, true},
	} {
		if got := steadySince(tc.calls, time.UnixMilli(tc.since), 1); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestTheAuditFindsLostRepeatedAndWronglyRefusedWrites(t *testing.T) {
	for outcome, allowed := range map[string][]int64{"ok": {1}, "unknown": {0, 1}, "refused": {0}} {
		write := callAt(opWrite, 0, 0, 1, outcome)
		write.Key = "k"
		for version := range int64(3) {
			wrong := auditWrites([]call{write, callAt(opRead, 0, 0, 1, "ok")}, map[string]int64{"k": version})
			if want := slices.Contains(allowed, version); (len(wrong) == 0) != want {
				t.Errorf("outcome %s, version %d: got %q, want allowed = %v", outcome, version, wrong, want)
			}
		}
	}
}

func TestFailoverMeasuresAKilledLeader(t *testing.T) {
	if program == "" {
		t.Skip("skipped with -short: needs the muster binary")
	}
	clients, dir := buildEtcdRecipes(t), t.TempDir()

	out, err := lab(t.Context(), "compare-failover", "--muster", program, "--etcd-recipes", clients, "--dir", dir,
		"--systems=muster", "--faults=kill", "--rounds=1", "-w=markdown")
	if err != nil || !strings.Contains(out, "| kill | muster | 1 |") || strings.Contains(out, " 0.000 ") {
		t.Errorf("%v\n%s", err, out)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("directories were left behind: %v, %v", left, err)
	}
}
