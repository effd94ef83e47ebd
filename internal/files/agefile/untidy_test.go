package agefile

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
)

func TestKeysSurviveEditorsAndPasting(t *testing.T) {
	id, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	for name, form := range map[string]string{
		"trailing spaces": "# a comment \nKEY  \n",
		"indented":        "  # a comment\n\tKEY\n",
		"blank lines":     "\n \nKEY\n\t\n\n",
		"Windows":         "\ufeff# a comment\r\nKEY \r\n",
		"joined files":    "# one\n\ufeff# two\nKEY",
		"from a web page": "\u00a0KEY\u200b",
	} {
		dir := t.TempDir()
		key, file := filepath.Join(dir, "key"), filepath.Join(dir, "file")
		if err := os.WriteFile(key, []byte(strings.Replace(form, "KEY", id.String(), 1)), 0o600); err != nil {
			t.Fatal(err)
		}
		to, err := ParseRecipients([]string{strings.Replace(form, "KEY", id.Recipient().String(), 1)})
		if err == nil {
			err = Create(file, to, func(w io.Writer) error { _, err := io.WriteString(w, name); return err })
		}
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got, err := ReadFile(file, Keys{IdentityFiles: []string{key}}); err != nil || string(got) != name {
			t.Errorf("%s: got %q, %v", name, got, err)
		}
	}
}
