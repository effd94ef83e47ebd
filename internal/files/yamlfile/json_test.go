package yamlfile

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
)

func TestJSONIsReadAsJSON(t *testing.T) {
	for name, text := range map[string]string{
		"surrogate pair":      `{"a": "\ud83d\ude80"}`,
		"lone surrogate":      `{"a": "\ud83d"}`,
		"escaped backslash":   `{"a": "\\ud83d\\ude80", "b": "\ud83d\ude80"}`,
		"escaped slash":       `{"a": "\/x"}`,
		"tabs":                "\t{\n\t\"a\":\t\"b\"\n}\n\t",
		"long key":            `{"` + strings.Repeat("k", 2000) + `": "b"}`,
		"break before colon":  "{\"a\"\n:\"b\"}",
		"unescaped controls":  "{\"a\": \"\x7f \u0085 \u009f \u2028 \ufffe\"}",
		"text like a keyword": `{"<<": "null", "b": "1"}`,
	} {
		var want, decoded map[string]string
		if err := json.Unmarshal([]byte(text), &want); err != nil {
			t.Fatal(name, err)
		}
		v, err := Parse([]byte(text))
		parsed := map[string]string{}
		for _, f := range v.Fields {
			parsed[f.Name] = f.Text
		}
		if err != nil || !reflect.DeepEqual(parsed, want) {
			t.Errorf("%s: Parse returned %q, %v; want %q", name, parsed, err, want)
		}
		if err := Unmarshal([]byte(text), &decoded); err != nil || !reflect.DeepEqual(decoded, want) {
			t.Errorf("%s: Unmarshal returned %q, %v; want %q", name, decoded, err, want)
		}
	}
}

func TestJSONHasTheSameValuesAndLinesAsYAML(t *testing.T) {
	const text = "\n{\"a\": [1, -2.50, true, null, \"\"],\n \"b\":\n  {\"c\": {}, \"d\": []}}\n"
	const comment = "# not JSON"
	got, err := Parse([]byte(text))
	want, _ := Parse([]byte(text + comment))
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Parse returned %+v, %v; want %+v", got, err, want)
	}
	var asJSON, asYAML any
	_ = Unmarshal([]byte(text+comment), &asYAML)
	if err := Unmarshal([]byte(text), &asJSON); err != nil || !reflect.DeepEqual(asJSON, asYAML) {
		t.Errorf("Unmarshal returned %#v, %v; want %#v", asJSON, err, asYAML)
	}
}
