package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/testutil/slot"
)

type timing struct {
	name    string
	seconds float64
}

// timings holds the durations of a run's packages and top-level tests.
type timings struct {
	packages, tests []timing
	waits           map[[2]string]time.Duration // for a slot, by package and test
}

func (t *timings) add(pkg string, e event) {
	if e.Action == "attr" && e.Key == slot.WaitAttr {
		if t.waits == nil {
			t.waits = map[[2]string]time.Duration{}
		}
		t.waits[[2]string{pkg, e.Test}], _ = time.ParseDuration(e.Value) // package slot has formatted it
	}
	if e.Action != "pass" && e.Action != "fail" {
		return
	}
	if e.Test == "" {
		t.packages = append(t.packages, timing{pkg, e.Elapsed})
		return
	}

	// A test's own duration excludes its parallel subtests, so the longest of them may stand for it.
	top, _, _ := strings.Cut(e.Test, "/")
	t.tests = append(t.tests, timing{pkg + " " + top, e.Elapsed - t.waits[[2]string{pkg, e.Test}].Seconds()})
}

// print lists the n slowest packages and tests.
func (t *timings) print(w io.Writer, n int) {
	if n > 0 {
		printSlowest(w, "packages", t.packages, n)
		printSlowest(w, "tests", t.tests, n)
	}
}

func printSlowest(w io.Writer, what string, all []timing, n int) {
	slices.SortStableFunc(all, func(a, b timing) int { return cmp.Compare(b.seconds, a.seconds) })

	fmt.Fprintf(w, "slowest %s:\n", what)
	printed := map[string]bool{}
	for _, t := range all {
		if len(printed) < n && !printed[t.name] {
			printed[t.name] = true
			fmt.Fprintf(w, "%8.1fs %s\n", t.seconds, t.name)
		}
	}
}
