package yamlfile

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
)

type sample struct {
	Version string            `yaml:"version"`
	Tags    []string          `yaml:"tags"`
	Meta    map[string]string `yaml:"meta"`
	Weight  *uint32           `yaml:"weight"`
	Rise    int8              `yaml:"rise"`
	On      bool              `yaml:"on"`
	Wait    time.Duration     `yaml:"wait"`
	Share   float64           `yaml:"share"`
	Checks  []struct {
		HTTP string `yaml:"http"`
	} `yaml:"checks"`
	Inner struct {
		Zone string `yaml:"zone"`
	} `yaml:"inner"`
}

func TestScalarsKeepTheirText(t *testing.T) {
	for file, want := range map[string]sample{
		"version: 1.10":        {Version: "1.10"},
		"version: 0123456":     {Version: "0123456"},
		"version: 1e5":         {Version: "1e5"},
		"version: 2024-01-2":   {Version: "2024-01-2"},
		"version: NO":          {Version: "NO"},
		"version: 0x1F":        {Version: "0x1F"},
		"version: 12:30:45":    {Version: "12:30:45"},
		"version: ~":           {},
		"version:":             {},
		"version: 'null'":      {Version: "null"},
		"version: +49 30 12":   {Version: "+49 30 12"},
		"version: a#b # c":     {Version: "a#b"},
		"version: >\n  a\n  b": {Version: "a b"},
		"tags: [127.0.0.1:2379, env:prod, ::1, 2.0, /a?b=1]": {Tags: []string{"127.0.0.1:2379", "env:prod", "::1", "2.0", "/a?b=1"}},
		"tags: {}":                         {},
		"tags: a, b ,":                     {Tags: []string{"a", "b"}},
		"tags:\n- 010\n- yes":              {Tags: []string{"010", "yes"}},
		`{"tags":["a"],"rise":2}`:          {Tags: []string{"a"}, Rise: 2},
		"{\n\t\"version\": \"1\"\n}":       {Version: "1"},
		"meta: {build: 00042, on: no}":     {Meta: map[string]string{"build": "00042", "on": "no"}},
		"on: yes\nwait: 30\nshare: .5":     {On: true, Wait: 30 * time.Second, Share: .5},
		"weight: 0":                        {Weight: new(uint32)},
		"x: &x\n  version: 1.0\n  rise: 1": {},
		"--- \nversion: 1.0\n...\n":        {Version: "1.0"},
	} {
		for how, save := range saved {
			var got sample
			v, err := Parse(save(file))
			if err == nil {
				err = v.Decode(&got)
			}
			refused := strings.Contains(file, "{}") || strings.HasPrefix(file, "x:")
			if (err != nil) != refused || !refused && !reflect.DeepEqual(got, want) {
				t.Errorf("%q, %s: %+v, %v; want %+v", file, how, got, err, want)
			}
		}
	}
}

// saved maps the encodings that editors use to functions that produce them.
var saved = map[string]func(string) []byte{
	"as it is": func(s string) []byte { return []byte(s) },
	"Notepad":  func(s string) []byte { return []byte("\ufeff" + strings.ReplaceAll(s, "\n", "\r\n")) },
	"PowerShell": func(s string) (b []byte) {
		for _, u := range utf16.Encode([]rune("\ufeff" + strings.ReplaceAll(s, "\n", "\r\n"))) {
			b = append(b, byte(u), byte(u>>8))
		}
		return b
	},
}

func TestAnchorsAndMergesAreResolved(t *testing.T) {
	v, err := Parse([]byte("checks: [&a {http: /x}, *a, {<<: *a}, {<<: [*a], http: /y}]"))
	var got sample
	if err == nil {
		err = v.Decode(&got)
	}
	text, _ := json.Marshal(got.Checks) //nolint:errchkjson // strings
	if err != nil || string(text) != `[{"HTTP":"/x"},{"HTTP":"/x"},{"HTTP":"/x"},{"HTTP":"/y"}]` {
		t.Errorf("%s, %v", text, err)
	}
}

func TestErrorsNameLineAndField(t *testing.T) {
	var bomb strings.Builder
	bomb.WriteString("a: &a [x, x, x, x, x, x, x, x, x, x]\n")
	for c := 'b'; c < 'k'; c++ {
		bomb.WriteString(string(c) + ": &" + string(c) + " [" + strings.Repeat("*"+string(c-1)+", ", 10) + "]\n")
	}
	for file, want := range map[string]string{
		"a: &a [*a]":                     "line 1: an anchor (&) contains itself",
		bomb.String():                    "the aliases (*) expand to too much data",
		"\nwait: soon":                   `line 2: wait: invalid value "soon": expected a duration such as`,
		"inner:\n  zon: a":               `line 2: inner: unknown field "zon": valid fields are zone`,
		"rise: 200":                      `rise: invalid value "200": the number is out of range`,
		"weight: -1":                     `weight: invalid value "-1": the number must not be negative`,
		"weight: heavy":                  "expected a whole number",
		"on: maybe":                      "expected true or false",
		"meta: [a=b]":                    "line 1: meta: found a list: expected key-value pairs",
		"meta: text":                     `line 1: meta: found "text": expected key-value pairs`,
		"version: {a: b}":                "version: found a section: expected a single value",
		"version: {{ x }}":               "cannot be used as a key",
		"version: !env X":                "line 1: !env is not supported: replace the tag with a literal value",
		"version: 'a":                    "line 1: a quotation mark isn't closed",
		"version: *":                     "line 1: ",
		"version: *.x":                   "line 1: a * begins",
		"tags: [[a]]":                    "tags[0]: found a list",
		"rise: 1\nrise: 2":               "line 2: rise: already defined on line 1",
		"rise: 1\n---\nrise: 2":          "line 3: the file contains a second YAML document",
		"inner:\n\tzone: a":              "line 2: a tab",
		`version: "C:\muster\ca.pem"`:    `line 1: a \ inside "…" is not a valid escape: write '…'`,
		"rise: 1\nversion: a: b":         "line 2: a colon with a space",
		"inner:\n  zone: a\n zone: b":    "line 3: the indentation is wrong",
		"tags: [a, b\nrise: 1":           "line 2: a list or section in brackets isn't closed",
		"version: \"a\" b":               "line 1: the indentation is wrong, or something follows",
		"version: M\xfcller":             "line 1: the file is not valid UTF-8",
		"v\x00e\x00r\x00s\x00:\x00 \x00": "line 1: the file is not valid UTF-8",
		"<<: 1":                          "expected the alias of a section",
		"nonsense":                       `found "nonsense": expected key-value pairs`,
	} {
		v, err := Parse([]byte(file))
		if err == nil {
			err = v.Decode(new(sample))
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80q: %v; want %s", file, err, want)
		}
	}
	v, err := Parse([]byte("rise: x\non: y1"))
	if err != nil {
		t.Fatal(err)
	}
	if err := v.Decode(new(sample)); err == nil || strings.Count(err.Error(), "invalid value") != 2 {
		t.Errorf("%v; want both errors", err)
	}
}

func FuzzYAML(f *testing.F) {
	f.Add([]byte("a: &x {b: [1, ~]}\nc: {<<: *x}\n"))
	f.Add([]byte("\xff\xfea\x00:\x00 \x00b\x00"))
	f.Fuzz(func(_ *testing.T, data []byte) {
		if v, err := Parse(data); err == nil {
			_ = v.Decode(new(sample))
		}
	})
}
