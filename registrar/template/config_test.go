package template

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/files/yamlfile"
)

func TestConfigErrors(t *testing.T) {
	for text, want := range map[string]string{
		`{contents: x}`:              "dest: the path of the output file is required",
		`{dest: a}`:                  "exactly one of source",
		`{dest: a, source: a}`:       "the template itself",
		`{dest: a, source: missing}`: "templates[0].source",
		`{dest: a, contents: x}, {dest: ./a, contents: y}`:                                           "templates[1].dest",
		`{dest: a, contents: '{{plugin "x"}}'}`:                                                      `"plugin" not defined`,
		`{dest: a, contents: '{{writeToFile "x"}}'}`:                                                 `"writeToFile" not defined`,
		`{dest: a, contents: x, command: "a && b"}`:                                                  "requires a shell",
		`{dest: a, contents: x, check: [nginx, -t]}`:                                                 "does not refer to the new file",
		`{dest: a, contents: x, perms: 4755}`:                                                        "perms",
		`{dest: a, contents: x, user: no-such-user}`:                                                 "user",
		`{dest: a, contents: x, on_empty: drop}`:                                                     "keep or render",
		`{dest: a, contents: x, wait: {min: 5s, max: 1s}}`:                                           "greater than max",
		`{dest: a, contents: x, check: "cat {{ .Path }}", perms: 0640, command: [sh, -c, "a && b"]}`: "",
	} {
		var files []File
		v, err := yamlfile.Parse([]byte("[" + text + "]"))
		if err == nil {
			err = v.Decode(&files)
		}
		if err == nil {
			err = Validate(files)
		}
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}
