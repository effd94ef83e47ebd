//go:build unix

package cluster

import "syscall"

const binaryName = "muster"

const sigStop, sigContinue = syscall.SIGSTOP, syscall.SIGCONT
