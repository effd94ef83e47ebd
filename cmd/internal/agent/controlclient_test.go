package agent

import (
	"path/filepath"
	"testing"
)

func TestControlClientIgnoresCarriageReturnsInVariables(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("MUSTER_DATA_DIR", dir+"\r")
	if got, err := new(controlClient).socket(); err != nil || got != filepath.Join(dir, controlSocket) {
		t.Errorf("got %q, %v; want the socket in %s", got, err, dir)
	}
}
