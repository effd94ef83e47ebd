package ctl

import (
	"errors"
	"strings"
	"testing"
)

func TestAnInvalidTxnLineIsNamedWithoutItsValue(t *testing.T) {
	for input, want := range map[string]string{
		`value "k" = "SECRET"`:                  "line 1: expected TARGET",
		`value(k) = "SECRET"`:                   "line 1: expected TARGET",
		`value("k") = SECRET`:                   "line 1: expected TARGET",
		`value("k") = "SECRET" x`:               "line 1: expected TARGET",
		`value("k") SECRET "x"`:                 "line 1: the operator",
		`SECRET("k") = "SECRET"`:                "line 1: the target",
		`mod("k") = "SECRET"`:                   "line 1: the operand",
		`put k SECRET`:                          "line 1: expected TARGET",
		"\nput k \"-----BEGIN SECRET\"":         `line 2: unknown flag; write "--"`,
		"\nput k --SECRET":                      "line 2: unknown flag",
		"\nput k -SECRET":                       "line 2: unknown flag",
		"\nput k --prev-kv=SECRET":              "line 2: invalid value for --prev-kv",
		"\nput k SECRET --lease":                "line 2: --lease needs a value",
		"\nput k \"SECRET":                      "line 2: bad quotes",
		"\nput k 'SECRET":                       "line 2: bad quotes",
		"\npt k SECRET":                         "line 2: expected get, put or del",
		"\nput k first\nSECRET":                 "line 3: expected get, put or del",
		"mod(\"k\") = \"1\"\n\n\nSECRET SECRET": "line 4: expected get, put or del",
	} {
		_, err := readTxn(strings.NewReader(input+"\n\n\n\n"), func(string) {}, false)
		var f *failure
		if !errors.As(err, &f) || f.code != exitInput || !strings.Contains(f.text, want) ||
			strings.Contains(f.text+f.hint, "SECRET") {
			t.Errorf("%q: got %v, want an input error with %q and without the value", input, err, want)
		}
	}
}
