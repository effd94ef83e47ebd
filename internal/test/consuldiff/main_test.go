package consuldiff

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

var (
	seed     = flag.Uint64("seed", 1, "the first seed")
	duration = flag.Duration("time", 0, "run new seeds for this long, not only the first few")
	control  = flag.Bool("control", false, "compare Consul with a second Consul, to test the comparison")
	replay   = flag.String("replay", "", "run only the sequences in this file")
	follow   = flag.String("follow", "all", "the agent's --follow")
	patience = flag.Duration("patience", 20*time.Second, "how long a write may take to reach the catalog")
)

// muster is the path of the binary under test.
var muster string

func TestMain(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(cluster.Suite{M: m, Binary: &muster})
}

func newRig(t *testing.T) *rig {
	t.Helper()
	g := &rig{consul: startConsul(t), needed: map[*rule]bool{}, reported: map[string]bool{}}
	if *control {
		g.muster, g.rules = startConsul(t), controlRules()
	} else {
		g.muster, g.rules = startMuster(t), rules()
	}
	g.consul.awaitReady()
	g.muster.awaitReady()
	return g
}

// check runs a sequence and reports each new kind of difference in it.
func (g *rig) check(t *testing.T, name string, sequence []string) {
	t.Helper()
	for {
		found, steps := g.play(sequence, *patience)
		// A transaction that is rolled back can damage the tree in which Consul 1.7.3 keeps its keys.
		if len(found) > 0 && slices.ContainsFunc(steps, func(step string) bool { return strings.HasPrefix(step, "PUT txn") }) {
			t.Logf("%s: %s; repeating the sequence with a new Consul", name, found[0])
			g.consul.replace()
			found, steps = g.play(sequence, *patience)
		}
		if len(found) == 0 {
			return
		}
		found, steps = g.shrink(found, steps)
		var report strings.Builder
		for _, d := range found {
			if !g.reported[d.kind()] {
				g.reported[d.kind()] = true
				fmt.Fprintf(&report, "%s: %s\n", d.route(), d)
			}
		}
		t.Errorf("%s:\n%s\n\n%s", name, strings.Join(steps, "\n"), &report)
	}
}

// checkFile runs the sequences in a file, which are separated by empty lines.
func (g *rig) checkFile(t *testing.T, path string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for block := range strings.SplitSeq(string(text), "\n\n") {
		var sequence []string
		for line := range strings.Lines(block) {
			if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
				sequence = append(sequence, line)
			}
		}
		g.check(t, path, sequence)
	}
}

func TestConsulAndMusterAnswerAlike(t *testing.T) {
	slot.Parallel(t)
	g := newRig(t)
	if *replay != "" {
		g.checkFile(t, *replay)
		return
	}
	const shortSeeds = 6 // one for each mix of routes
	steps := 25
	if *duration > 0 {
		steps = 40
	}
	n, start := uint64(0), time.Now()
	for ; n < shortSeeds || time.Since(start) < *duration; n++ {
		g.check(t, fmt.Sprint("seed ", *seed+n), generate(*seed+n, steps))
	}
	if *duration > 0 {
		files, err := filepath.Glob("testdata/*.txt")
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			g.checkFile(t, file)
		}
	}
	t.Logf("%d seeds, %d requests and the state after each write", n, g.requests)
	if *duration < time.Minute || *control {
		return
	}
	for _, r := range g.rules {
		if !g.needed[r] {
			t.Errorf("the rule %q for %q was never needed: remove it, or add a sequence to testdata", r.where, r.row)
		}
	}
}
