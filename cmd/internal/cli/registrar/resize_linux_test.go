package registrar

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	testprogram "github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAResizeDoesNotStopAServerWhoseStopSignalIsSIGWINCH(t *testing.T) {
	slot.Parallel(t)
	script := writePython(t, `import os, signal as s, sys, time
if sys.orig_argv[0] != "apache2": os.execv(sys.executable, ["apache2", __file__])
s.signal(s.SIGWINCH, lambda *_: (print("event stop", flush=True), sys.exit()))
s.signal(s.SIGUSR2, lambda *_: print("event alive", flush=True))
print("ready", flush=True); time.sleep(60)`)
	keyboard, tty := testprogram.OpenTerminal(t)
	cmd := exec.Command(os.Args[0], online(t)("exec "+script)...)
	cmd.ExtraFiles = []*os.File{tty} // it is not the input, so the sidecar stays in the foreground
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: 3}
	p := start(t, "registrar", cmd)
	p.await(t, "ready")

	if err := unix.IoctlSetWinsize(int(keyboard.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 9, Col: 9}); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the first may overtake SIGWINCH
		p.signal(t, syscall.SIGUSR2)
		p.await(t, "alive")
	}
	if got := p.events(t, syscall.SIGTERM); got != "alive, alive, stop" {
		t.Errorf("got %q, want the stop only at the end", got)
	}
}
