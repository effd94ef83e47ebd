package parse

import (
	"strconv"
	"testing"
	"time"
)

func TestWholeNumbersAreReadInEveryNotation(t *testing.T) {
	for text, want := range map[string]int64{
		"8.589934592e+09": 1 << 33, "1e+06": 1e6, "1E3": 1000, "10000.0": 10000, "5.": 5, ".5e1": 5,
		"1_000": 1000, "1_000.0": 1000, "0x1f": 31, "0.0": 0, "010": 10,
	} {
		if got, err := Count(text); err != nil || got != strconv.FormatInt(want, 10) {
			t.Errorf("Count(%q) = %q, %v; want %d", text, got, err, want)
		}
		if got, err := Size(text); err != nil || got != want {
			t.Errorf("Size(%q) = %d, %v; want %d", text, got, err, want)
		}
		if got, err := Duration(text); err != nil || got != time.Duration(want)*time.Second {
			t.Errorf("Duration(%q) = %v, %v; want %d s", text, got, err, want)
		}
	}
	for _, text := range []string{"", ".", "e5", "+", "1.5", "1e-1", "1e999999999", "4/2", "NaN", "Inf", "1.0000000000000000001"} {
		if got, err := Count(text); err == nil {
			t.Errorf("Count(%q) = %q; want an error", text, got)
		}
	}
}
