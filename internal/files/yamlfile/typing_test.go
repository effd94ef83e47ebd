package yamlfile

import (
	"strings"
	"testing"
)

func TestCheckTypingSparesQuotedAndFreeText(t *testing.T) {
	for text, want := range map[string]string{
		"data-dir: “/data”":              "line 1: data-dir: \"“/data”\" begins with a typographic quote",
		"data-dir: /data# fast":          "ends in a comment",
		"services: [{name: ‘web’}]":      "typographic quote",
		"roles: {“web”: {read: [/a/]}}":  "typographic quote",
		"tags: a, “b”":                   "typographic quote",
		"tags: a，b":                      "full-width comma",
		"pin: a，b":                       "full-width comma",
		"read:\n- /a/\n- /价格/，/库存/":      "line 3",
		"data-dir: /Anne’s，data # “a”，b": "",
		`tags: ["a，b", '“c”']`:           "",
		`roles: {"“web”": {}}`:           "",
		`{"name": "“web”"}`:              "",

		"meta: {“a”: “b，c”}":                        "",
		"node: {locality: {labels: {a: “b”}}}":      "",
		"checks: [{exec: [echo, “a，b”]}]":           "",
		"templates: [{contents: “a”, dest: b}]":     "",
		"templates: [{contents: a, dest: “b”}]":     "templates.dest",
		"roles: {a: {permissions: [{key: “a，b”}]}}": "",
		"dns: {a.b: {TXT: [“a，b”]}}":                "",
	} {
		v, err := Parse([]byte(text))
		if err != nil {
			t.Fatal(text, err)
		}
		err = v.CheckTyping(func(path string) bool { return path == "pin" })
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: got %v; want %q", text, err, want)
		}
	}
}
