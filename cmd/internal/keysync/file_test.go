package keysync

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
)

// sampleExport is a file of format version 1, which all later releases must read.
const sampleExport = `muster-export 1
prefix "s/"
# revision 7

"s/\x00\xff" = "\x00\xff\n\xfe"
"s/bom" = "\ufeff值"
"s/empty" flags 42 = ""
"s/json" = ` + "`" + `{"a": "\n"}` + "`" + `
"s/text" =
  | end
  |
  | 	# indented "line"
  "space \n"
  "crlf\r\n"
  "last"
end
`

var sampleEntries = []entry{
	{key: "s/\x00\xff", value: []byte("\x00\xff\n\xfe")},
	{key: "s/bom", value: []byte("\ufeff值")},
	{key: "s/empty", flags: 42},
	{key: "s/json", value: []byte(`{"a": "\n"}`)},
	{key: "s/text", value: []byte("end\n\n\t# indented \"line\"\nspace \ncrlf\r\nlast")},
}

const sampleConsul = `[
	{"key": "b", "flags": 7, "value": "AP8="},
	{"key": "a/", "flags": 0, "value": null},
	{"key": "a/empty", "flags": 0, "value": ""}
]`

func format(prefix string, entries []entry) string {
	var b bytes.Buffer
	writeHeader(&b, prefix, 7)
	for _, e := range entries {
		b.Write(appendEntry(nil, e))
	}
	return b.String() + endLine + "\n"
}

func expectEntries(t *testing.T, text string, want []entry) {
	t.Helper()
	f, err := Parse(strings.NewReader(text))
	if err != nil {
		t.Fatalf("%v in:\n%s", err, text)
	}
	if !slices.EqualFunc(f.entries, want, func(a, b entry) bool { return a.key == b.key && a.flags == b.flags && bytes.Equal(a.value, b.value) }) {
		t.Fatalf("got %#v, want %#v from:\n%s", f.entries, want, text)
	}
}

// edited returns text as an editor on Windows might save it.
func edited(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString(strings.TrimRight(line, " \t\n") + "\r\n")
	}
	return "\ufeff" + strings.TrimSuffix(b.String(), "\r\n")
}

func TestFilesAreWrittenAndReadExactly(t *testing.T) {
	if got := format("s/", sampleEntries); got != sampleExport {
		t.Errorf("got:\n%s\nwant:\n%s", got, sampleExport)
	}
	for _, save := range []func(string) string{strings.Clone, edited} {
		expectEntries(t, save(sampleExport), sampleEntries)
		expectEntries(t, save(sampleConsul), []entry{{key: "a/"}, {key: "a/empty"}, {key: "b", flags: 7, value: []byte{0, 0xff}}})
	}
}

func TestEveryShortStringOfAwkwardCharactersSurvives(t *testing.T) {
	alphabet := []string{"\n", "\r", " ", "\t", "|", "#", "=", `"`, "`", `\`, "\x00", "\xff", "\ufeff", "\u00a0", "\ufffd", "end"}
	texts := []string{""}
	for i := 0; len(texts) < 1+16+16*16+16*16*16; i++ {
		for _, next := range alphabet {
			texts = append(texts, texts[i]+next)
		}
	}
	slices.Sort(texts)
	var entries []entry
	for _, text := range texts {
		entries = append(entries, entry{key: "k" + text, value: []byte(text)})
	}
	expectEntries(t, edited(format("k", entries)), entries)
}

func TestEveryTruncationIsDetected(t *testing.T) {
	for _, text := range []string{strings.TrimSpace(sampleExport), sampleConsul} {
		for n := range len(text) {
			_, err := Parse(strings.NewReader(text[:n]))
			// A cut in the first line or inside a character gives another error.
			if vague := n <= len("muster-export 1") || text[n]&0xc0 == 0x80; err == nil || !vague && !errors.Is(err, ErrTruncated) {
				t.Errorf("%q: got %v", text[:n], err)
			}
		}
	}
}

func TestBadFilesAreRefusedWithoutQuotingAValue(t *testing.T) {
	file := func(body string) string { return "muster-export 1\nprefix \"a\"\n" + body + "\nend\n" }
	for text, want := range map[string]string{
		"secret\n":                            "not an export",
		"muster-export 2\n":                   `version "2"`,
		"muster-export 1\nend\n":              "line 2: expected the prefix",
		"\xff\xfem":                           "not valid UTF-8",
		file("\"a\" = \"secret\xe9\""):        "line 3: the file is not valid UTF-8",
		file(`"a" = secret`):                  "line 3: a value must be",
		file(`"a" = "secret" "secret"`):       "line 3: a value must be",
		file(`"a" = "secret\q"`):              "line 3: a value must be",
		file(`"a" secret = ""`):               "line 3: expected flags",
		file(`"a" =`):                         "has no value",
		file("\"a\" = \"\"\n  | secret"):      "line 4: an indented line",
		file(`"" = "secret"`):                 "the key is empty",
		file(`"/a" flags 1 = "secret"`):       "cannot have Consul flags",
		file(`"b" = "secret"`):                "the key b is outside the prefix a",
		file("\"a\" = \"\"\n\"\\x61\"=\"\""):  "the key a appears twice",
		file("") + `"a" = "secret"`:           "line 5 follows",
		`[{"key": "a", "value": "secret!"}]`:  "not base64",
		`[{"key": "a", "secret": "MQ=="}]`:    "missing",
		`[{"key": "a", "value": secret}]`:     "entry 1 is not in the format",
		`[{"key": "a", "flags": -1}]`:         "entry 1 is not in the format",
		`[null]`:                              "the key is empty",
		`[] []`:                               "text follows",
		`[{"key": "a", "namespace": "team"}]`: "namespace",
	} {
		if _, err := Parse(strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestTheNumberOfKeysCanBeLimited(t *testing.T) {
	for text, keys := range map[string]int{sampleExport: 5, sampleConsul: 3} {
		_, exact := ParseAtMost(strings.NewReader(text), keys)
		if _, over := ParseAtMost(strings.NewReader(text), keys-1); exact != nil || !errors.Is(over, ErrTooManyKeys) {
			t.Errorf("got %v at the limit, and %v above it", exact, over)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, seed := range []string{sampleExport, edited(sampleExport), sampleConsul, "[]", "a \n\n\t\n|\n\u00a0\n`\""} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if file, err := Parse(bytes.NewReader(data)); err == nil {
			expectEntries(t, format(file.Prefix, file.entries), file.entries)
		}
		// The same bytes must also survive as a key and a value.
		entries := []entry{{key: "k" + string(data), value: data}}
		expectEntries(t, edited(format(entries[0].key, entries)), entries)
	})
}
