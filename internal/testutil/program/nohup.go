package program

import (
	"os"
	"os/signal"
	"syscall"
)

// UndoNohup keeps child processes from inheriting that SIGHUP is ignored, if the tests run under
// nohup. This process still survives the signal.
func UndoNohup() {
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
}
