package textfile

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTextNormalizesMarksAndLineEndings(t *testing.T) {
	for saved, want := range map[string]string{
		"":                                  "",
		"pässword":                          "pässword",
		"pässword\r\nmore\r\n":              "pässword\nmore\n",
		"\xef\xbb\xbfpässword\rmore":        "pässword\nmore",
		"\xef\xbb\xbf":                      "",
		"\xff\xfep\x00\xe4\x00\r\x00\n\x00": "pä\n",
		"\xfe\xff\x00p\x00w":                "pw",
		"a\ufffd":                           "a\ufffd",
		// A byte order mark is removed only at the start of the file.
		"a\n\xef\xbb\xbfb\n":                "a\n\ufeffb\n",
		"key: value # \u2014\r\n\tindented": "key: value # \u2014\n\tindented",
	} {
		if got, err := Text([]byte(saved)); got != want || err != nil {
			t.Errorf("%q: %q, %v; want %q", saved, got, err, want)
		}
	}
	for saved, want := range map[string]error{
		"\xff\xfep\x00w":        ErrNotUTF8,
		"\xfe\xff\xd8\x00\x00p": ErrNotUTF8,
		"p\x00w\x00":            ErrNotUTF8,
		"one\np\xe4ssword":      ErrNotUTF8,
	} {
		if got, err := Text([]byte(saved)); !errors.Is(err, want) {
			t.Errorf("%q: %q, %v; want %v", saved, got, err, want)
		}
	}
	file := filepath.Join(t.TempDir(), "text")
	if err := os.WriteFile(file, []byte("one\np\xe4ssword"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := FirstLine(file); err == nil || !strings.Contains(err.Error(), file+": line 2") {
		t.Errorf("%v doesn't name the file and the line", err)
	}
}
