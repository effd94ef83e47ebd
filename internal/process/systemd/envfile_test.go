package systemd_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/process/systemd"
)

func TestASettingThatSystemdWouldLoseIsAnError(t *testing.T) {
	const hold, lost = "MUSTER_MAX_FEATURE_LEVEL=3", "an error"
	for text, want := range map[string]string{
		"\ufeff" + hold:               lost,
		"A=shop" + hold:               lost,
		"\u00a0" + hold:               lost,
		"A=\"shop\n" + hold:           lost,
		"A='shop\n" + hold + "\nB='":  lost,
		"A=shop\\\n" + hold:           lost,
		"# note \\\n" + hold:          lost,
		"A=\xe9\n" + hold:             lost,
		"A=\x00\n" + hold:             lost,
		"\ufeff# caf\xe9\r\n" + hold:  hold,
		"A=it's\n" + hold + " \n ":    "A=it's|" + hold,
		`A="a\"\n" 'b\' c\ d\\ `:      `A=a"\nb\c d\`,
		"A=\"one\ntwo\"\nB=3\u00a0\n": "A=one\ntwo|B=3\u00a0",
	} {
		path := filepath.Join(t.TempDir(), "server.env")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		environ, err := systemd.ReadEnvironmentFile(path)
		if got := strings.Join(environ, "|"); (err != nil) != (want == lost) || err == nil && got != want {
			t.Errorf("%q: got %q, %v; want %s", text, got, err, want)
		}
	}
}
