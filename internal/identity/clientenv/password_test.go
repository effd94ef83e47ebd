package clientenv

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestAPasswordFileGivesWhatItsOwnerWouldTypeOrFails(t *testing.T) {
	for content, want := range map[string]string{
		"\ufeffpass\r\n":          "pass",
		"pass\nB\xfcro":           "pass",
		"a\ufffdb\n":              "a\ufffdb",
		"\xff\xfep\x00\n\x00":     "p",
		"B\xfcro\n":               "",
		"p\x00w\x00":              "",
		"\xff\xfep\x00\x00\xd8\n": "",
	} {
		file := filepath.Join(t.TempDir(), "password")
		must.Do(t, os.WriteFile(file, []byte(content), 0o600))
		if got, err := ReadPassword(file); got != want || (err != nil) != (want == "") {
			t.Errorf("%q: got %q, %v; want %q", content, got, err, want)
		}
	}
}
