package main

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
)

// A failoverSeries is the rounds of one fault on one system.
type failoverSeries struct {
	fault, kind string
	rounds      []roundResult
}

// cells returns the series' row of the table. The series must have a round.
func (s *failoverSeries) cells() []string {
	cells := []string{s.fault, s.kind, strconv.Itoa(len(s.rounds))}
	for _, operation := range operations {
		var pauses []float64
		for _, r := range s.rounds {
			pauses = append(pauses, r.pauses[operation].Seconds())
		}
		cells = append(cells, fmt.Sprintf("%.3f / %.3f", median(pauses), slices.Max(pauses)))
	}

	var atSurvivors, atFailed, refused int
	for _, r := range s.rounds {
		atSurvivors += r.unknownAtSurvivors
		atFailed += r.unknownAtFailed
		refused += r.refused
	}
	return append(cells, strconv.Itoa(atSurvivors), strconv.Itoa(atFailed), strconv.Itoa(refused))
}

func (r roundResult) String() string {
	return fmt.Sprintf("write %.3f s, read %.3f s, lock %.3f s; unknown: %d at survivors, %d at the failed member",
		r.pauses[opWrite].Seconds(), r.pauses[opRead].Seconds(), r.pauses[opLock].Seconds(),
		r.unknownAtSurvivors, r.unknownAtFailed)
}

// write prints the table of the rounds that have ended, if there are any.
func (c *failoverComparison) write(w io.Writer) error {
	if len(c.results) == 0 || len(c.results[0].rounds) == 0 {
		return nil
	}
	var b strings.Builder
	for _, kind := range c.systems {
		if kind == kindEtcd {
			fmt.Fprintln(&b, versionLine(c.etcd, "--version"))
		} else {
			fmt.Fprintln(&b, versionLine(c.muster, "version"))
		}
	}
	fmt.Fprintf(&b, "%d members; a call every %v, with a timeout of %v\n", c.members, c.period, c.timeout)
	fmt.Fprint(&b, "longest pause at a survivor in seconds, as median / worst; failed writes of all rounds\n\n")

	t := newTable(&b, c.output, "fault", "system", "rounds", opWrite, opRead, opLock,
		"unknown at survivors", "unknown at the failed member", "refused at survivors")
	for _, s := range c.results {
		if len(s.rounds) > 0 {
			t.row(s.cells()...)
		}
	}
	t.end()
	_, err := io.WriteString(w, b.String())
	return err
}
