// Package modeltest runs random sequences of steps, called histories, against an implementation and
// its model. The test applies each step to both, and returns an error if they differ.
//
// [Check] generates histories from seeds and runs them, briefly in `make test` or for a given time
// with `make models TIME=5m`. It prints the shortest failing history that it finds. With the
// simbugs build tag it enables each known bug in turn and requires the test to detect it. Only
// tests import this package.
package modeltest

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/simbug"
)

var modelsFlag = flag.Duration("models", 0, "how long to run histories with random seeds (make models TIME=5m)")

// A Step is one step of a history. The test defines the meaning of its four bytes.
type Step [4]byte

// A History is a sequence of steps that can be consumed once, with a log of their descriptions.
type History struct {
	remaining []Step
	lines     []string
}

// Of returns the history encoded by the fuzz input b, truncated to maxSteps steps.
func Of(b []byte, maxSteps int) *History {
	h := &History{}
	for ; len(b) > 0 && len(h.remaining) < maxSteps; b = b[min(len(b), len(Step{})):] {
		var s Step
		copy(s[:], b)
		h.remaining = append(h.remaining, s)
	}
	return h
}

// Next returns the next step. It returns false if no steps remain.
func (h *History) Next() (s Step, ok bool) {
	if len(h.remaining) == 0 {
		return s, false
	}
	s, h.remaining = h.remaining[0], h.remaining[1:]
	return s, true
}

// Logf records a short description of a step. The log is printed if the history fails.
func (h *History) Logf(format string, args ...any) {
	h.lines = append(h.lines, fmt.Sprintf(format, args...))
}

// Log returns the recorded descriptions, one per line.
func (h *History) Log() string { return strings.Join(h.lines, "\n") }

// A Play function runs one history against a new implementation and a new model.
type Play func(t *testing.T, h *History) error

// Size sets the length and number of histories.
type Size struct {
	Steps int // steps per history
	Runs  int // the number of histories that `make test ALL=1` runs
	// BugRuns limits the number of histories that may be run to detect each known bug. If Runs is
	// larger, the limit is Runs.
	BugRuns int
}

// Check runs random histories and fails the test if any of them fails. With the simbugs build tag
// and without -models, it instead requires each of the bugs to be detected.
func Check(t *testing.T, size Size, play Play, bugs ...simbug.Bug) {
	t.Helper()
	if simbug.Enabled && *modelsFlag == 0 {
		mustFind(t, size, play, bugs)
		return
	}
	if testing.Short() { // race builds use -short, because they are ten times slower
		size.Runs = (size.Runs + 3) / 4
	}
	for seed, began := uint64(1), time.Now(); ; seed++ {
		if *modelsFlag == 0 && seed > uint64(size.Runs) || *modelsFlag > 0 && time.Since(began) > *modelsFlag {
			return
		}
		steps := random(seedForRun(seed), size.Steps)
		if err := try(t, play, steps); err != nil {
			steps, log, err := shrink(t, play, steps, err)
			t.Fatalf("seed %d, shrunk to %d steps: %v\n%s", seed, len(steps), err, log)
		}
	}
}

// seedForRun returns the seed of the given run. It is deterministic unless -models is set.
func seedForRun(run uint64) uint64 {
	if *modelsFlag > 0 {
		return rand.Uint64()
	}
	return run
}

func mustFind(t *testing.T, size Size, play Play, bugs []simbug.Bug) {
	t.Helper()
	for _, bug := range bugs {
		t.Run(string(bug), func(t *testing.T) {
			simbug.Switch(bug)
			defer simbug.Switch("")
			for seed := range uint64(max(size.Runs, size.BugRuns)) {
				if err := try(t, play, random(seed+1, size.Steps)); err != nil {
					t.Logf("found with seed %d: %v", seed+1, err)
					return
				}
			}
			t.Errorf("not found in %d histories: the model does not detect this bug", max(size.Runs, size.BugRuns))
		})
	}
}

func random(seed uint64, n int) []Step {
	rng := rand.New(rand.NewPCG(seed, 0))
	steps := make([]Step, n)
	for i := range steps {
		for j := range steps[i] {
			steps[i][j] = byte(rng.Uint32())
		}
	}
	return steps
}

func try(t *testing.T, play Play, steps []Step) error {
	_, err := runWithLog(t, play, steps)
	return err
}

func runWithLog(t *testing.T, play Play, steps []Step) (log string, err error) {
	t.Helper()
	h := &History{remaining: steps}
	err = play(t, h)
	return h.Log(), err
}

// shrinkTimeout limits the time spent shrinking a failing history.
const shrinkTimeout = 20 * time.Second

// shrink removes steps from a failing history for as long as the history still fails. It removes
// them in chunks of decreasing size (Zeller's delta debugging).
func shrink(t *testing.T, play Play, steps []Step, failure error) (_ []Step, log string, _ error) {
	t.Helper()
	began := time.Now()
	if h := (&History{remaining: steps}); play(t, h) != nil {
		steps = steps[:len(steps)-len(h.remaining)] // the remaining steps never ran
	}
	for chunk := len(steps); chunk > 0; {
		smaller := false
		for from := 0; from < len(steps) && time.Since(began) < shrinkTimeout; {
			fewer := append(append([]Step{}, steps[:from]...), steps[min(from+chunk, len(steps)):]...)
			if err := try(t, play, fewer); err != nil {
				steps, failure, smaller = fewer, err, true
				continue
			}
			from += chunk
		}
		if !smaller || chunk > len(steps) {
			chunk = min(chunk, len(steps)) / 2
		}
	}
	log, err := runWithLog(t, play, steps)
	if err == nil {
		return steps, log, fmt.Errorf("%w (the failure did not recur when the history was replayed)", failure)
	}
	return steps, log, err
}
