package runtimetune

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestOnlyUnmodifiedPagesOfTheExecutableAreUnmapped(t *testing.T) {
	var smaps strings.Builder
	for i, m := range []struct {
		access, file       string
		anonymous, swapped int
	}{
		{"r-xp", "/opt/my tools/muster", 0, 0},
		{"r--p", "/opt/my tools/muster", 8, 0}, // relocated
		{"r--p", "/opt/my tools/muster", 0, 8}, // relocated, then swapped out
		{"rw-p", "/opt/my tools/muster", 0, 0},
		{"r--p", "/opt/my tools/muster.db", 0, 0},
		{"r--p", "", 0, 0},
		{"r--p", "/opt/my tools/muster", 0, 0},
	} {
		fmt.Fprintf(&smaps, "%x-%x %s 00000000 fe:00 7    %s\nRss: 64 kB\nAnonymous: %d kB\nSwap: %d kB\nVmFlags: rd mr\n",
			(i+1)<<16, (i+2)<<16, m.access, m.file, m.anonymous, m.swapped)
	}
	got := cleanMappings(strings.NewReader(smaps.String()), "/opt/my tools/muster")
	if want := []mapping{{1 << 16, 2 << 16}, {7 << 16, 8 << 16}}; !slices.Equal(got, want) {
		t.Errorf("got %x, want %x", got, want)
	}
}
