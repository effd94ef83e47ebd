package records

import (
	"strings"
	"testing"
)

func TestDecodeLimitsTheKeyThatFormsTheName(t *testing.T) {
	const folder = Prefix + "org/example/"
	longest := folder + strings.Repeat("X", maxKey-len(folder))
	for _, c := range []struct {
		key, value string
		valid      bool
	}{
		{longest, `{"host": "10.0.0.1"}`, true},
		{longest + "X", `{"host": "10.0.0.1"}`, false},
		{longest + "/x", `{"host": "10.0.0.1", "targetstrip": 1}`, true},
		{longest + "X/x", `{"host": "10.0.0.1", "targetstrip": 1}`, false},
		{folder + strings.Repeat("X", 10*maxKey), `{"host": "10.0.0.1", "targetstrip": 1}`, true},
	} {
		if _, err := Decode(c.key, []byte(c.value)); (err == nil) != c.valid {
			t.Errorf("key of %d bytes with %s: got %v, want valid = %v", len(c.key), c.value, err, c.valid)
		}
	}
}
