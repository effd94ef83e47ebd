package template

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestParseYAMLRefusesARepeatedKeyOnce(t *testing.T) {
	for text, want := range map[string]error{
		strings.Repeat("a: 1\n", 300):   errRepeatedKey,
		`[{x: {"a": 1, a: 2}}]`:         errRepeatedKey,
		`{"a": 1, "a": 2}`:              errRepeatedKey,
		`{<<: {a: 1}, <<: {b: 2}}`:      errRepeatedKey,
		`{a: a, b: {a: a}, <<: {a: 2}}`: nil,
		`[a, a, a]`:                     nil,
	} {
		if err := unmarshalYAML([]byte(text), new(any)); !errors.Is(err, want) {
			t.Errorf("%.40q: got %.80v, want %v", text, err, want)
		}
	}
}

// The library's own search for repeated keys takes about a minute for this mapping.
func TestParseYAMLReadsAWideMapping(t *testing.T) {
	const keys = 100_000
	var b strings.Builder
	for i := range keys {
		fmt.Fprintf(&b, "k%06d: 1\n", i)
	}
	var m map[string]any
	if err := unmarshalYAML([]byte(b.String()), &m); err != nil || len(m) != keys {
		t.Errorf("got %d keys and %v, want %d keys", len(m), err, keys)
	}
}
