package exchange

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestReadTokenUndoesWhatCopyingDoes(t *testing.T) {
	want := enroll.NewToken(enroll.Sum(nil), enroll.Client, "", []string{"a:1"})
	text := want.Encode()
	for name, c := range map[string]struct {
		text  string
		found bool
		err   error
	}{
		"plain":         {text, true, nil},
		"BOM and CRLF":  {"\uFEFF" + text + "\r\n", true, nil},
		"wrapped":       {"  " + text[:4] + "\n  " + text[4:60] + "\r\n\t" + text[60:] + "\n\n", true, nil},
		"double quotes": {`"` + text + `"` + "\n", true, nil},
		"single quotes": {"'" + text + "'", true, nil},
		"empty":         {"", false, nil},
		"blank":         {" \r\n", false, nil},
		"truncated":     {text[:90], false, enroll.ErrDamagedToken},
		"newer":         {"muster2" + text[7:], false, enroll.ErrNewerToken},
		"cut UTF-16":    {"\xff\xfem\x00u", false, textfile.ErrNotUTF8},
		"huge":          {strings.Repeat("x", 1<<20), false, enroll.ErrNotToken},
	} {
		file := filepath.Join(t.TempDir(), "token")
		if err := os.WriteFile(file, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		// The variable applies only without a file.
		for source, variable := range map[string]string{file: "ignored", "": c.text} {
			got, found, err := ReadToken(source, func(key string) string { return map[string]string{TokenVariable: variable}[key] })
			if found != c.found || !errors.Is(err, c.err) || found && !reflect.DeepEqual(got, want) {
				t.Errorf("%s from %q: got %v, %t, %v", name, source, got, found, err)
			}
			if err != nil && strings.Contains(err.Error(), text[60:80]) {
				t.Errorf("%s: the error quotes the secret: %v", name, err)
			}
		}
	}
}

func TestReadTokenWithoutAFile(t *testing.T) {
	if _, _, err := ReadToken(filepath.Join(t.TempDir(), "muster1.token"), nil); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want ErrNotExist", err)
	}
	text := enroll.NewToken(enroll.Sum(nil), enroll.Client, "", []string{"a:1"}).Encode()
	for _, name := range []string{text, text[:100]} {
		if _, _, err := ReadToken(name, nil); !errors.Is(err, errTokenAsFile) {
			t.Errorf("a token as the file name: got %v", err)
		}
	}
}
