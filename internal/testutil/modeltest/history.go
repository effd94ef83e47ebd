// Package modeltest plays random histories against a product and the model of it: a
// test says what a step does to both, and returns an error where they differ.
// [Check] plays seeded ones, quickly in `make test` and for as long as one likes with
// `make models TIME=5m`, and prints the shortest history that it finds to fail. With
// the build tag simbugs it switches known bugs on as well, and wants each found. Tests
// alone import it.
package modeltest

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/simbug"
)

var longer = flag.Duration("models", 0, "play fresh histories for so long (make models TIME=5m)")

// Step is one step of a history. The test makes of the four bytes what it likes.
type Step [4]byte

// History is played once. Its user tells it what each step was.
type History struct {
	left []Step
	said []string
}

// Of is the history that a fuzzer wrote, or its first most steps.
func Of(b []byte, most int) *History {
	h := &History{}
	for ; len(b) > 0 && len(h.left) < most; b = b[min(len(b), len(Step{})):] {
		var s Step
		copy(s[:], b)
		h.left = append(h.left, s)
	}
	return h
}

// Next takes a step; false after the last.
func (h *History) Next() (s Step, ok bool) {
	if len(h.left) == 0 {
		return s, false
	}
	s, h.left = h.left[0], h.left[1:]
	return s, true
}

// Say notes what is done, in a few words. It is printed if the history fails.
func (h *History) Say(format string, args ...any) {
	h.said = append(h.said, fmt.Sprintf(format, args...))
}

// Said is what was done, a line each.
func (h *History) Said() string { return strings.Join(h.said, "\n") }

// Play plays one history. It begins with a product and a model that are new.
type Play func(t *testing.T, h *History) error

// Size says how much is played.
type Size struct {
	Steps int // of a history
	Runs  int // in `make test`
	// BugRuns are the histories in which each known bug has to be found; 0: as many as Runs.
	BugRuns int
}

// Check plays histories, and wants all of them to pass. In the simulator's build it wants
// each of the bugs found instead.
func Check(t *testing.T, size Size, play Play, bugs ...simbug.Bug) {
	t.Helper()
	if simbug.Enabled && *longer == 0 {
		mustFind(t, size, play, bugs)
		return
	}
	if testing.Short() { // as under the race detector, which takes ten times as long
		size.Runs = (size.Runs + 3) / 4
	}
	for seed, began := uint64(1), time.Now(); ; seed++ {
		if *longer == 0 && seed > uint64(size.Runs) || *longer > 0 && time.Since(began) > *longer {
			return
		}
		steps := random(fresh(seed), size.Steps)
		if err := try(t, play, steps); err != nil {
			steps, said, err := shrink(t, play, steps, err)
			t.Fatalf("seed %d, shrunk to %d steps: %v\n%s", seed, len(steps), err, said)
		}
	}
}

// fresh is the seed that is played in its turn: in `make test` it is the same each time.
func fresh(turn uint64) uint64 {
	if *longer > 0 {
		return rand.Uint64()
	}
	return turn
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
			t.Errorf("not found in %d histories: the model is blind to it", max(size.Runs, size.BugRuns))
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
	_, err := tell(t, play, steps)
	return err
}

func tell(t *testing.T, play Play, steps []Step) (said string, err error) {
	t.Helper()
	h := &History{left: steps}
	err = play(t, h)
	return h.Said(), err
}

// patience is for how long a history is made shorter.
const patience = 20 * time.Second

// shrink leaves out steps as long as the rest fails: half of them, a quarter, and so on (Zeller's delta debugging).
func shrink(t *testing.T, play Play, steps []Step, failure error) (_ []Step, said string, _ error) {
	t.Helper()
	began := time.Now()
	if h := (&History{left: steps}); play(t, h) != nil {
		steps = steps[:len(steps)-len(h.left)] // the rest was never played
	}
	for chunk := len(steps); chunk > 0; {
		smaller := false
		for from := 0; from < len(steps) && time.Since(began) < patience; {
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
	said, err := tell(t, play, steps)
	if err == nil {
		return steps, said, fmt.Errorf("%w (but not when it was played once more)", failure)
	}
	return steps, said, err
}
