package program

import "syscall"

// WithParent returns attributes that kill a child process when the test process exits, even if the
// test process is killed by SIGKILL.
func WithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
