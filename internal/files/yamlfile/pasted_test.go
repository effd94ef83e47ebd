package yamlfile

import (
	"fmt"
	"strings"
	"testing"
)

// readPasted reads a file as a program does. In text, _ stands for a non-breaking space.
func readPasted(text string) error {
	data := []byte(strings.ReplaceAll(text, "_", "\u00a0"))
	v, err := Parse(data)
	if err == nil {
		err = v.Decode(new(sample))
	}
	return Explain(data, err)
}

func TestLeftoversAreNamedWithTheirLine(t *testing.T) {
	const space, fence, conflict = "non-breaking space", "code fence", "conflict marker"
	for _, c := range []struct {
		file string
		line int
		want string
	}{
		{"version:_a\nrise: 1\n", 1, space},
		{"version: a_b # c_d\nrise:_1\n", 2, space},
		{"version: a\n_\nrise: 1\n", 2, space},
		{"version:_a\nrise: 1\n\n\ntags: @\n", 1, space},
		{"```yaml\nversion: a\n```\n", 1, fence},
		{"\ufeff\r\n  ```\r\n  version: a\r\n", 2, fence},
		{"version: a\n```", 2, fence},
		{"~~~yaml\nversion: a\n~~~\n", 1, fence},
		{"rise: 1\n<<<<<<< HEAD\nversion: a\n=======\nversion: b\n>>>>>>> main\n", 2, conflict},
		{"version: a\r\n=======\r\n", 2, conflict},
		{"version：a\nrise: 1\n", 1, "full-width colon"},
		{"version: a，b # c，d\nrise： 1\n", 2, "full-width colon"},
		{"version: |\n  a：b\nrise：1\n", 3, "full-width colon"},
		{"{version: a，rise: 1}", 1, "full-width comma"},

		// These are valid YAML.
		{"meta:\n  a：b\n", 2, "full-width colon"},
		{"version:_a\n", 1, space},
		{"version: 'a_b'\nmeta:\n__a: b\n", 3, space},
		{"version: a:_b\n_rise: 1\n", 2, space},
		{"meta:\n  a:_b\n", 2, space},
		{`{"version": "a",_"rise": 1}`, 1, space},
		{"<<<<<<< HEAD\n=======\n>>>>>>> main\n", 1, conflict},
	} {
		got := fmt.Sprint(readPasted(c.file))
		first, _, _ := strings.Cut(got, "\n")
		if !strings.HasPrefix(first, fmt.Sprintf("line %d: ", c.line)) || !strings.Contains(first, c.want) ||
			strings.Count(got, c.want) != 1 {
			t.Errorf("%q: got %q, want one %s on line %d", c.file, got, c.want, c.line)
		}
	}
}

func TestValuesThatResembleLeftoversAreNeitherRefusedNorBlamed(t *testing.T) {
	for _, file := range []string{
		"version: a_b\n", "version: a:_b\n", "version: '_a'\n", "# a_b\n", "meta: {a_b: c}\n", "version: a ``` b\n",
		"version: |\n  ```sh\n  _a\n  ```\n", "version: |\n  <<<<<<< a\n  =======\n",
		"version: 'a\n```\n=======\n  b'\n",
	} {
		if err := readPasted(file); err != nil {
			t.Errorf("%q: %v", file, err)
		}

		for mistake, want := range map[string]string{"rize: 1\n": "unknown field", "rise: a: b\n": "a colon"} {
			got := fmt.Sprint(readPasted(file + mistake))
			if !strings.Contains(got, want) || strings.Contains(got, "\n") {
				t.Errorf("%q: got %q, want only %q", file+mistake, got, want)
			}
		}
	}
}
