package cluster

import "syscall"

const binaryName = "muster.exe"

// Windows has neither SIGSTOP nor SIGCONT, so sending these values returns an error.
const sigStop, sigContinue = syscall.Signal(0x13), syscall.Signal(0x12)
