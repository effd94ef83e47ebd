package registrar

import (
	"os"
	"syscall"
	"testing"

	testprogram "github.com/musterhq/muster/internal/testutil/program"
)

func TestALateStopSignalOrAShutdownExcusesAFailedCommand(t *testing.T) {
	for _, c := range []struct {
		system string
		signal os.Signal
		want   bool
	}{
		{"running", syscall.SIGHUP, false},
		{"running", syscall.SIGTERM, true},
		{"stopping", syscall.SIGHUP, true},
	} {
		dir := t.TempDir()
		if err := testprogram.WriteScript(dir+"/systemctl", "#!/bin/sh\necho "+c.system+"\n"); err != nil {
			t.Fatal(err)
		}
		t.Setenv("PATH", dir)

		signals := make(chan os.Signal, 1)
		signals <- c.signal
		if got := (&shutdown{signals: signals}).isRequested(t.Context()); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
