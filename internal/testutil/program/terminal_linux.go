package program

import (
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

// OpenTerminal returns both ends of a new pseudo-terminal, which are closed when the test ends.
func OpenTerminal(tb testing.TB) (keyboard, tty *os.File) {
	tb.Helper()
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		prereq.Missing(tb, "no pseudo-terminals", "mount /dev/pts")
	}
	tb.Cleanup(func() { keyboard.Close() })

	if err := unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		tb.Fatal(err)
	}
	n, err := unix.IoctlGetInt(int(keyboard.Fd()), unix.TIOCGPTN)
	if err != nil {
		tb.Fatal(err)
	}

	if tty, err = os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { tty.Close() })
	return keyboard, tty
}
