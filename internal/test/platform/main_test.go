//go:build linux

package platform

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/base/simbug"
	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
)

// muster is the path of the binary under test.
var muster string

var (
	timeFlag     = flag.Duration("time", 0, "run fresh seeds for this long (default: the short run)")
	seedFlag     = flag.Uint64("seed", 0, "the first seed of a long run")
	eventsFlag   = flag.String("events", "", "run one scenario with these comma-separated events")
	parallelFlag = flag.Int("scenarios", 2, "how many scenarios a long run has at once")
	previousFlag = flag.String("previous", "", "the previous release's binary, for the event upgrade")
	mutantsFlag  = flag.Bool("mutants", false, "switch on each known bug; the binary must have the tag simbugs")
	followFlag   = flag.String("follow", "mixed", "the agents' --follow setting: all, used, or mixed for agents of both kinds")
	keepFlag     = flag.Bool("keep", false, "keep logs and data after a success too")
)

func TestMain(m *testing.M) {
	flag.Parse()
	if !slices.Contains([]string{"all", "used", "mixed"}, *followFlag) {
		fmt.Fprintln(os.Stderr, "-follow: use all, used or mixed")
		os.Exit(1)
	}
	if *previousFlag != "" {
		path, err := filepath.Abs(*previousFlag)
		if err != nil {
			fmt.Fprintln(os.Stderr, "-previous:", err)
			os.Exit(1)
		}
		*previousFlag = path
	}
	goleak.VerifyTestMain(testcluster.Suite{M: m, Binary: &muster})
}

func TestLookupsStayCorrect(t *testing.T) {
	var running sync.WaitGroup
	defer running.Wait()
	switch {
	case *eventsFlag != "":
		plan, err := eventsNamed(strings.Split(*eventsFlag, ",")...)
		if err != nil {
			t.Fatal(err)
		}
		scenario{seed: max(1, *seedFlag), plan: plan}.mustPass(t)
	case *timeFlag > 0:
		first, end := *seedFlag, time.Now().Add(*timeFlag)
		if first == 0 {
			first = 1 + rand.Uint64N(1_000_000)
		}
		for i := range *parallelFlag {
			running.Go(func() {
				for seed := first + uint64(i); time.Now().Before(end) && !t.Failed(); seed += uint64(*parallelFlag) {
					scenario{seed: seed, plan: randomPlan(seed), end: end}.mustPass(t)
				}
			})
		}
	default:
		for _, s := range shortRun() {
			running.Go(func() { s.mustPass(t) })
		}
	}
}

// exposedBy maps each known bug that can be injected to the event that must reveal it. All of these
// events are part of the short run.
var exposedBy = map[simbug.Bug]string{
	simbug.RefusalBlocksHost: "missing-grant",
	simbug.ValueBlocksLink:   "oversized-value",
	simbug.FullStoreFreezes:  "full-quota",
	simbug.HistoryIgnored:    "new-bootstrap",
	simbug.AgentWanders:      "foreign-endpoint",
	simbug.LostHostUnlisted:  "lost-host",
	simbug.ExpiryLooksClean:  "lost-host",
	simbug.ProblemLingers:    "bad-service-files",
}

func TestKnownBugsAreFound(t *testing.T) {
	if !*mutantsFlag {
		t.Skip("run make platform-mutants")
	}
	for _, bug := range simbug.Platform {
		t.Run(string(bug), func(t *testing.T) {
			t.Parallel()
			plan, err := eventsNamed(exposedBy[bug])
			if err != nil {
				t.Fatal(err)
			}
			// The same scenario must pass without the bug, or its failure would prove nothing.
			s := scenario{seed: max(1, *seedFlag), plan: plan}
			s.mustPass(t)
			if t.Failed() {
				return
			}
			s.bug = bug
			f := s.run(t.Context())
			switch {
			case f == nil:
				t.Fatalf("the event %s passes with the bug switched on", plan[0].name)
			case !f.violation || f.event != plan[0].name:
				t.Fatalf("the scenario failed for another reason:\n%v", f)
			}
			t.Logf("found by %s: %s", f.event, f.message)
			if err := os.RemoveAll(f.dir); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestTheShortRunHasAnEventForEachKnownBug(t *testing.T) {
	short := map[string]bool{}
	for _, s := range shortRun() {
		for _, e := range s.plan {
			short[e.name] = true
		}
	}
	for _, bug := range simbug.Platform {
		if !short[exposedBy[bug]] {
			t.Errorf("no event of the short run exposes %s", bug)
		}
	}
}
