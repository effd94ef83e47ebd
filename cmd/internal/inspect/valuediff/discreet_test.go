package valuediff

import (
	"strings"
	"testing"
)

func TestDiffsForALogQuoteNoUnchangedValue(t *testing.T) {
	for name, c := range map[string]struct{ old, now, places, lines string }{
		"equal": {"sesame", "sesame", "", ""},
		"a field": {
			`{"pw":"sesame","rate":5}`, `{"pw":"sesame","rate":8}`, "@changed: rate", `-  "rate": 5|+  "rate": 8`,
		},
		"a field after the last": {`{"pw":"sesame"}`, `{"pw":"sesame","x":1}`, "@added: x", `+  "x": 1`},
		"indented anew": {
			`{"pw":"sesame","a":1}`, "{\n\t\"a\": 2,\n\t\"pw\": \"sesame\"\n}\n", "@changed: a", `-  "a": 1|+  "a": 2`,
		},
		"nested": {
			`{"db":[{"pw":"sesame","a.b":1}]}`, `{"db":[{"pw":"sesame"}]}`, `@removed: db[0]["a.b"]`, `-      "a.b": 1`,
		},
		"a large number": {
			`[9007199254740992]`, `[9007199254740993]`, "@changed: [0]", "-  9007199254740992|+  9007199254740993",
		},
		"another type": {`{"a":{}}`, `{"a":[]}`, "@changed: a", `-  "a": {}|+  "a": []`},
		"spacing":      {`{"pw":"sesame"}`, `{"pw": "sesame"}`, "@changed: only the formatting", ""},
		"a line":       {"a\npw\nb\n", "x\npw\ny\nz\n", "@changed: line 1|@changed: lines 3-4", "-a|+x|-b|+y|+z"},
		"a new line":   {"pw=sesame", "pw=sesame\r\nb\r\n", "@added: line 2", "+b"},
		"a lost line":  {"a\nsesame\n", "sesame\n", "@removed: line 1", "-a"},
		"from empty":   {"", "a", "@added: line 1", "+a"},
		"line endings": {"sesame", "sesame\n", "@changed: only the formatting", ""},
		"a JSON text":  {`"one"`, `"two"`, "@changed: line 1", `-"one"|+"two"`},
		"binary":       {"\x00sesame\x01", "\x00sesame\x02", "@changed: binary data", "-01|+02"},
	} {
		if got := render(Places([]byte(c.old), []byte(c.now))); got != c.places {
			t.Errorf("%s: got the places %q, want %q", name, got, c.places)
		}

		var lines []string
		for _, l := range ChangedLines([]byte(c.old), []byte(c.now)).Lines {
			if l.Op != "@" {
				lines = append(lines, l.Op+l.Text)
			}
		}
		if got := strings.Join(lines, "|"); got != c.lines {
			t.Errorf("%s: got the lines %q, want %q", name, got, c.lines)
		}
	}
}
