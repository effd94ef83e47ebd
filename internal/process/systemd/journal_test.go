package systemd_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/systemd"
)

func TestEachLogFormatGetsItsPriorities(t *testing.T) {
	for _, format := range []config.Log{{Format: "console"}, {Format: "console", EtcdConsole: true}, {Format: "json"}} {
		var out strings.Builder
		log := format.NewLogger(systemd.PriorityWriter{Writer: &out}, slog.LevelDebug)
		log.Debug("a")
		log.Info("b level=error", "level", "error")
		log.Warn("c")
		log.Error("d")
		if got := regexp.MustCompile(`(?m)^<\d>`).FindAllString(out.String(), -1); strings.Join(got, "") != "<7><6><4><3>" {
			t.Errorf("%+v:\n%s", format, &out)
		}
	}
}

func TestEnvironmentFilesAreReadAsSystemdReadsThem(t *testing.T) {
	path := filepath.Join(t.TempDir(), "server.env")
	read := func(text string) ([]string, error) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return systemd.ReadEnvironmentFile(path)
	}
	got, err := read("# A=0\n; B=0\n\n A = 1 \r\nB=\"two words\"\nC=a,\\\nb\nD=\nE=x # y")
	if want := []string{"A=1", "B=two words", "C=a,b", "D=", "E=x # y"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
	if _, err := read("A=1\nexport B=secret\n"); err == nil || !strings.Contains(err.Error(), "server.env:2") || strings.Contains(err.Error(), "secret") {
		t.Errorf("an invalid line gave %v", err)
	}
}
