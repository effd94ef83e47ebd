package yamlfile

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

func TestExpansionPastTheLimitsIsRefused(t *testing.T) {
	var fields, chain strings.Builder
	for i := range 2000 {
		fmt.Fprintf(&fields, "k%d: v, ", i)
	}
	chain.WriteString("m0: &m0 {a: b}\n")
	for i := range 40 {
		fmt.Fprintf(&chain, "m%d: &m%[1]d {<<: [*m%d, *m%[2]d]}\n", i+1, i)
	}
	for name, text := range map[string]string{
		"long text":       "a: &a " + strings.Repeat("x", 64<<10) + "\nb: [" + strings.Repeat("*a, ", 200) + "]",
		"merged aliases":  chain.String(),
		"merges in place": strings.Repeat("{<<: ", 200) + "{" + fields.String() + "}" + strings.Repeat("}", 200),
	} {
		_, parseErr := Parse([]byte(text))
		for _, err := range []error{parseErr, Unmarshal([]byte(text), new(any))} {
			if err == nil || !strings.Contains(err.Error(), "200000 values and 8 MiB") {
				t.Errorf("%s: got %v, want an error that names the limits", name, err)
			}
		}
	}
}

func TestUnmarshalUsesYAMLsTypes(t *testing.T) {
	for text, want := range map[string]any{
		"# empty":                   nil,
		"[&a {n: 1}, {<<: *a}, no]": []any{map[string]any{"n": 1}, map[string]any{"n": 1}, "no"},
	} {
		var got any
		if err := Unmarshal([]byte(text), &got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %#v, %v; want %#v", text, got, err, want)
		}
	}
	if err := Unmarshal([]byte("&a [*a]"), new(any)); err == nil {
		t.Error("an anchor that contains itself was accepted")
	}
}

func TestUnmarshalRefusesEveryRecursiveAlias(t *testing.T) {
	for text, recursive := range map[string]bool{
		// Decoding never meets this cycle, because the first k overrides the merged one.
		`{x: &a {k: 1, <<: {k: &b [*a]}}, z: [*b, *b]}`: true,
		`{x: &a {k: &b [1], l: *b}, z: [*a, *b]}`:       false,
		`&a [&a [1], *a]`: false,
	} {
		if err := Unmarshal([]byte(text), new(any)); (err != nil) != recursive {
			t.Errorf("%s: got %v, want an error: %t", text, err, recursive)
		}
	}
}
