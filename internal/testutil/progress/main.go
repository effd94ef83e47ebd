// Command progress reads the output of "go test -json" and prints each package's result as soon as
// it is known. The go command itself prints results in the order of its arguments, so one slow
// package would hide all others for minutes.
//
// Usage:
//
//	go test -json PACKAGES | go run ./internal/testutil/progress [FLAGS] NUMBER-OF-PACKAGES
//
// It prints the output of failed tests, and the packages that are still running after each quiet
// half minute. At the end it counts the skipped tests, and can list the slowest packages and tests.
// Its exit code says nothing about the tests, so use it with the shell's pipefail.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/testutil/slot"
)

const quietLimit = 30 * time.Second

// An event is a line of the input; see "go doc test2json".
type event struct {
	Action, Package, Test, Output string
	Key, Value                    string // of an attribute
	Elapsed                       float64
}

// ends reports whether the event is the result of its test or package.
func (e event) ends() bool { return e.Action == "pass" || e.Action == "skip" || e.Action == "fail" }

// A run holds the state of a package whose tests are running.
type run struct {
	passed   int
	skipped  int
	reported string  // the test whose success was printed last
	output   []event // of the package itself, and of the tests that have not passed or been skipped
}

// A report turns events into text.
type report struct {
	w       io.Writer
	total   string
	done    int
	running map[string]*run
	failed  []string
	gate    gate
	skips   skips
	timings timings
	slowest int // how many timings to print
}

func main() {
	slowest := flag.Int("slowest", 0, "list this many of the slowest packages and tests")
	together := flag.Bool("start-together", false, "give out no slot until every package is ready")
	flag.Parse()
	total, err := strconv.Atoi(flag.Arg(0))
	if err != nil || flag.NArg() != 1 {
		fmt.Fprintln(os.Stderr, "usage: go test -json PACKAGES | progress [FLAGS] NUMBER-OF-PACKAGES")
		os.Exit(2)
	}

	r := report{w: os.Stdout, total: flag.Arg(0), running: map[string]*run{}, slowest: *slowest}
	if *together {
		queue, err := slot.Withhold()
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		r.gate = gate{queue: queue, waiting: total, ready: map[string]bool{}}
	}
	r.read(os.Stdin)
}

// read reports the events of in until it ends.
func (r *report) read(in io.Reader) {
	lines := make(chan string)
	go func() {
		defer close(lines)
		for reader := bufio.NewReader(in); ; {
			line, err := reader.ReadString('\n')
			lines <- line
			if err != nil {
				return
			}
		}
	}()
	quiet := time.NewTicker(quietLimit)
	defer quiet.Stop()
	for {
		select {
		case <-quiet.C:
			r.listRunning()
		case line, ok := <-lines:
			if !ok {
				r.finish()
				return
			}
			done := r.done
			r.add(line)
			if r.done > done {
				quiet.Reset(quietLimit)
			}
		}
	}
}

func (r *report) add(line string) {
	var e event
	if json.Unmarshal([]byte(line), &e) != nil {
		fmt.Fprint(r.w, line)
		return
	}
	if e.Package == "" { // from the compiler
		fmt.Fprint(r.w, e.Output)
		return
	}
	name := strings.TrimPrefix(e.Package, "github.com/musterhq/muster/")
	p := r.running[name]
	if p == nil {
		p = new(run)
		r.running[name] = p
	}

	r.gate.add(e)
	r.timings.add(name, e)
	switch ended := e.ends(); {
	case e.Action == "output" && !strings.HasPrefix(e.Output, "=== "):
		// The go command attributes a crash to the test that ended last, even if that test passed.
		if p.reported != "" && e.Test == p.reported {
			e.Test = ""
		} else if strings.HasPrefix(strings.TrimSpace(e.Output), "--- PASS: ") {
			p.reported = e.Test
		}
		p.output = append(p.output, e)
	case ended && e.Test == "":
		r.endPackage(name, e)
	case ended && e.Action != "fail":
		if e.Action == "skip" {
			p.skipped++
			r.skips.add(e.Test, p.output)
		} else {
			p.passed++
		}
		p.reported = ""
		p.output = slices.DeleteFunc(p.output, func(o event) bool { return o.Test == e.Test })
	}
}

func (r *report) endPackage(name string, e event) {
	r.done++
	switch e.Action {
	case "pass":
		p := r.running[name]
		result, note := "ok", ""
		if p.skipped > 0 {
			note = fmt.Sprintf(", %d skipped", p.skipped)
			if p.passed == 0 {
				result = "skip"
			}
		}

		took := fmt.Sprintf("%.1fs", e.Elapsed)
		if slices.ContainsFunc(p.output, func(o event) bool { return strings.Contains(o.Output, "\t(cached)") }) {
			took = "cached"
		}
		fmt.Fprintf(r.w, "[%d/%s] %-4s %s (%s%s)\n", r.done, r.total, result, name, took, note)
	case "fail":
		r.printOutput(name)
		fmt.Fprintf(r.w, "[%d/%s] FAIL %s (%.1fs)\n", r.done, r.total, name, e.Elapsed)
		r.failed = append(r.failed, name)
	}
	delete(r.running, name)
}

// printOutput prints what a package has kept, one test after another and its own output last.
func (r *report) printOutput(name string) {
	output := r.running[name].output
	slices.SortStableFunc(output, func(a, b event) int { return strings.Compare(cmp.Or(a.Test, "~"), cmp.Or(b.Test, "~")) })
	for _, e := range output {
		fmt.Fprint(r.w, e.Output)
	}
}

func (r *report) listRunning() {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(r.running)) {
		if n := r.running[name].passed; n > 0 {
			names = append(names, fmt.Sprintf("%s (%d tests done)", name, n))
		}
	}
	if len(names) == 0 {
		names = []string{"the compiler or a long test"}
	}
	fmt.Fprintf(r.w, "[%d/%s] waiting for %s\n", r.done, r.total, strings.Join(names, ", "))
}

// finish prints the output of the packages that were interrupted, counts the skipped tests, and
// lists the packages that failed.
func (r *report) finish() {
	for name := range r.running {
		r.printOutput(name)
	}

	r.timings.print(r.w, r.slowest)
	r.skips.print(r.w)
	if len(r.failed) > 0 {
		fmt.Fprintln(r.w, "FAIL:", strings.Join(r.failed, " "))
	}
}
