package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

// skips counts the skipped tests of a run.
type skips struct {
	reasons map[string][]string // by remedy, with one entry for each test
	others  int                 // tests that were not skipped for a prerequisite
}

// add counts a skipped test, given its package's output.
func (s *skips) add(test string, output []event) {
	for _, e := range output {
		reason, remedy, ok := prereq.Parse(e.Output)
		if !ok || e.Test != test {
			continue
		}
		if s.reasons == nil {
			s.reasons = map[string][]string{}
		}
		s.reasons[remedy] = append(s.reasons[remedy], reason)
		return
	}
	s.others++
}

func (s *skips) print(w io.Writer) {
	if s.others > 0 {
		fmt.Fprintf(w, "%s skipped by design: long-running tests (see `make help`), and cases for other systems\n",
			countTests(s.others))
	}
	for _, remedy := range slices.Sorted(maps.Keys(s.reasons)) {
		reasons := s.reasons[remedy]
		distinct := slices.Compact(slices.Sorted(slices.Values(reasons)))
		fmt.Fprintf(w, "%s skipped: %s\n", countTests(len(reasons)), strings.Join(distinct, ", "))
		fmt.Fprintf(w, "  remedy: %s\n", remedy)
	}
}

func countTests(n int) string {
	if n == 1 {
		return "1 test"
	}
	return fmt.Sprint(n, " tests")
}
