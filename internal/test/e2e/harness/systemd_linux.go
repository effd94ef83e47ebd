package harness

import (
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

// SystemIs returns a variable that makes 'systemctl is-system-running' print the given state.
func SystemIs(t *testing.T, state string) string {
	t.Helper()
	dir := t.TempDir()
	if err := program.WriteScript(dir+"/systemctl", "#!/bin/sh\necho "+state+"\n"); err != nil {
		t.Fatal(err)
	}
	return "PATH=" + dir
}
