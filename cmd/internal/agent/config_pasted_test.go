package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestARefusedFileIsToldOfItsNonBreakingSpace(t *testing.T) {
	file := filepath.Join(t.TempDir(), "muster.yaml")
	if err := os.WriteFile(file, []byte("services:\n\u00a0\u00a0- name: web\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	_, err := newConfig(allParts()...).readFile(file)
	if want := "line 2: the line contains a non-breaking space"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}
