package cluster

import "syscall"

const binaryName = "muster.exe"

// Windows has neither signal, and sending one returns an error.
const sigStop, sigContinue = syscall.Signal(0x13), syscall.Signal(0x12)
