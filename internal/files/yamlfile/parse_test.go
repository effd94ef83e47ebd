package yamlfile

import (
	"reflect"
	"strings"
	"testing"
)

func decodeSample(file string) (got sample, err error) {
	v, err := Parse([]byte(file))
	if err == nil {
		err = v.Decode(&got)
	}
	return got, err
}

func TestGeneratedFilesAreAccepted(t *testing.T) {
	for file, want := range map[string]sample{
		`{"version": "\ud83d\ude00"}`: {Version: "😀"},
		`{"meta":{"a":"1"}}`:          {Meta: map[string]string{"a": "1"}},
		"meta: {a: b:c, 'd:e'}":       {Meta: map[string]string{"a": "b:c", "d:e": ""}},
		"rise: 100.0":                 {Rise: 100},
		"rise: 1.2e+02":               {Rise: 120},
	} {
		if got, err := decodeSample(file); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %+v, %v; want %+v", file, got, err, want)
		}
	}
}

func TestNearlyValidFilesAreRefusedWithTheLineAndTheFix(t *testing.T) {
	for file, want := range map[string]string{
		"rise: 1\nmeta: {http:80}":      "line 2: http: no space follows the colon: use the form {key: value}",
		"version: a\n# B\xfcro":         "line 2: the file is not valid UTF-8: save it as UTF-8",
		"version: a\n# \x01":            "line 2: the control character U+0001 is not allowed: remove it",
		"version: a\r\n\x1a":            "line 2: the control character U+001A is not allowed: remove it",
		"%YAML 1.2\n---\nversion: a":    "line 1: this version of YAML is not supported: remove the %YAML line",
		"\nversion: \"\\ud83d\\ude00\"": `line 2: a \u escape is not a character: write the character itself`,
		"rise: 1\ntags: [c]#d":          "line 2: a comment directly follows a value: put a space before the #",
		"rise: 1.5":                     "line 1: rise",
	} {
		if got, err := decodeSample(file); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %+v, %v; want %s", file, got, err, want)
		}
	}
}
