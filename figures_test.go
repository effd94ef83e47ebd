package muster_test

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const measurements = "docs/design/measurements.md"

var (
	figure = regexp.MustCompile(`\d+(?:,\d{3})*(?:\.\d+)?`)
	border = regexp.MustCompile(` *\| *`) // between the cells of a table
)

// A cell holds the numbers in one cell of a table, and the first cell of its row.
type cell struct {
	row     string
	numbers []float64
}

// cells returns the cells under a column's heading, from all tables in a text.
func cells(text, column string) (found []cell) {
	var headings []string
	for line := range strings.Lines(text) {
		row := border.Split(strings.TrimPrefix(line, "| "), -1)
		switch i := slices.Index(headings, column); {
		case !strings.HasPrefix(line, "|"):
			headings = nil
		case headings == nil:
			headings = row
		case i >= 0 && i < len(row) && figure.MatchString(row[i]):
			c := cell{row: row[0]}
			for _, text := range figure.FindAllString(row[i], -1) {
				n, _ := strconv.ParseFloat(strings.ReplaceAll(text, ",", ""), 64) // the pattern admits only numbers
				c.numbers = append(c.numbers, n)
			}
			found = append(found, c)
		}
	}
	return found
}

// measured returns the numbers in one cell of a table on the page of measurements. The row is named
// by its first cell, and the column by its heading.
func measured(t *testing.T, row, column string) []float64 {
	t.Helper()
	for _, c := range cells(read(t, measurements), column) {
		if c.row == row {
			return c.numbers
		}
	}
	t.Fatalf("measurements.md has no cell in the row %q and the column %q", row, column)
	return nil
}

// ratios returns, in ascending order, the last number of each cell in a column of a section's
// table. It leaves out the rows whose first cell contains the text except.
func ratios(t *testing.T, heading, column, except string) (numbers []float64) {
	t.Helper()
	_, section, _ := strings.Cut(read(t, measurements), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")
	for _, c := range cells(section, column) {
		if !strings.Contains(c.row, except) {
			numbers = append(numbers, c.numbers[len(c.numbers)-1])
		}
	}
	if len(numbers) < 5 {
		t.Fatalf("measurements.md has %d rows in the column %q under %q, want at least 5",
			len(numbers), column, heading)
	}
	slices.Sort(numbers)
	return numbers
}

// median returns the figure that the README calls typical.
func median(sorted []float64) float64 {
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// The README repeats figures from the page of measurements, so both must be updated together.
func TestReadmeFiguresMatchMeasurements(t *testing.T) {
	_, section, ok := strings.Cut(read(t, "README.md"), "\n## Figures\n")
	section, _, end := strings.Cut(section, "\n[All measurements]")
	if !ok || !end {
		t.Fatal("the README has no section with figures")
	}
	// says requires a text in the section, and removes it.
	says := func(format string, args ...any) {
		t.Helper()
		text := fmt.Sprintf(format, args...)
		if !strings.Contains(section, text) {
			t.Errorf("the README should say %q", text)
		}
		section = strings.Replace(section, text, "", 1)
	}

	downtime := func(row, column string) string {
		seconds := measured(t, row, column)[0]
		if seconds > 0 && seconds < 1 {
			return "under 1"
		}
		return fmt.Sprint(math.Round(seconds))
	}
	for incident, row := range map[string]string{
		"An application crashes | %s | %s |":   "An application crashes",
		"All servers are lost | %s | %s (":     "All servers are lost",
		"An application hangs | %s | %s |":     "An application hangs",
		"Two of the six hosts die | %s | %s |": "Two of the six hosts die",
		"on every host | %s | %s (":            "A wrong check is deployed everywhere",
	} {
		says(incident, downtime(row, "DNS, Muster"), downtime(row, "DNS, Consul"))
	}

	costs := ratios(t, "Ordinary gRPC clients", "CPU ratio", "idle")
	says("A request typically costs %.2f of etcd's CPU time", median(costs))
	says("from %v to %v of it", costs[0], costs[len(costs)-1])
	says("%v times as much as etcd", measured(t, "Peak while the keys are written, MiB", "Ratio")[0])
	says("%v of etcd's memory for 100,000 keys, and %v for a million",
		measured(t, "100,000 keys, MiB", "Ratio")[0], measured(t, "Resident memory, MiB", "Ratio")[0])
	rates := ratios(t, "Beside NATS JetStream", "Ratio", "Delay") // of three members
	says("typically %.1f times as fast as NATS JetStream", median(rates))
	says("from %v to %v times", rates[0], rates[len(rates)-1])
	says("for %v s, and a frozen one for %.1f s",
		measured(t, "`kill`, Muster", "Writes")[0], measured(t, "`freeze`, Muster", "Writes")[0])
	says("reads pause for %.1f s", measured(t, "`kill`, etcd", "Reads")[0])
	says("Killing members 200 times under load lost no data, and stopped writes for at most %v s",
		slices.Max(measured(t, "Members are killed 200 times under load", "Result")))
	current := measured(t, "Until all hosts are current after the leader is killed", "10,000 hosts†")
	says("10,000 simulated hosts")
	says("about %v s", current[0])

	// What remains describes the method.
	for _, text := range []string{"90 s", "1.7.3", "ONLY='compared|reported'"} {
		if !strings.Contains(read(t, measurements), text) {
			t.Errorf("measurements.md does not say %q", text)
		}
		section = strings.ReplaceAll(section, text, "")
	}
	if unchecked := figure.FindAllString(section, -1); len(unchecked) > 0 {
		t.Errorf("the README has the figures %q: name their rows in this test", unchecked)
	}
}
