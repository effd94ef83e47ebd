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

var (
	figure = regexp.MustCompile(`\d+(?:,\d{3})*(?:\.\d+)?`)
	border = regexp.MustCompile(` *\| *`) // between the cells of a table
)

// measured returns the numbers in one cell of a table on the page of measurements. The row is named
// by its first cell, and the column by its heading.
func measured(t *testing.T, row, column string) (numbers []float64) {
	t.Helper()
	var headings []string
	for line := range strings.Lines(read(t, "docs/design/measurements.md")) {
		cells := border.Split(strings.TrimPrefix(line, "| "), -1)
		switch i := slices.Index(headings, column); {
		case !strings.HasPrefix(line, "|"):
			headings = nil
		case headings == nil:
			headings = cells
		case cells[0] == row && i >= 0 && i < len(cells):
			for _, text := range figure.FindAllString(cells[i], -1) {
				n, _ := strconv.ParseFloat(strings.ReplaceAll(text, ",", ""), 64) // the pattern admits only numbers
				numbers = append(numbers, n)
			}
			return numbers
		}
	}
	t.Fatalf("measurements.md has no cell in the row %q and the column %q", row, column)
	return nil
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
		"An application crashes | %s | %s |":    "An application crashes",
		"All servers are lost | %s | %s (":      "All servers are lost",
		"Four of the six hosts die | %s | %s |": "Four of the six hosts die",
		"on every host | %s | %s (":             "A wrong check is deployed everywhere",
	} {
		says(incident, downtime(row, "DNS, Muster"), downtime(row, "DNS, Consul"))
	}

	if ratio := measured(t, "Put, 1,000 clients", "CPU ratio")[0]; ratio < 0.4 || ratio > 0.6 {
		t.Errorf("a write costs %v of etcd's CPU time, which is not about half", ratio)
	}
	says("With 1,000 clients, a write costs about half")
	const memory = "Resident memory, MiB"
	says("take %v MiB of memory, against %v MiB", measured(t, memory, "Muster")[0], measured(t, memory, "etcd")[0])
	topic := measured(t, "50 callers share one `Topic`", "Ratio")
	says("When 50 callers share a topic, they publish %v times", topic[0])
	says("and %v times on three", topic[1])
	says("Killing members 200 times under load lost no data, and stopped writes for at most %v s",
		slices.Max(measured(t, "Members are killed 200 times under load", "Result")))
	current := measured(t, "Until all hosts are current after the leader is killed", "10,000 hosts")
	says("10,000 simulated hosts")
	says("%v to %v s", current[0], current[1])

	// What remains describes the method.
	for _, text := range []string{"90 s", "1.7.3", "--protect-threshold 0.01"} {
		if !strings.Contains(read(t, "docs/design/measurements.md"), text) {
			t.Errorf("measurements.md does not say %q", text)
		}
		section = strings.ReplaceAll(section, text, "")
	}
	if unchecked := figure.FindAllString(section, -1); len(unchecked) > 0 {
		t.Errorf("the README has the figures %q: name their rows in this test", unchecked)
	}
}
