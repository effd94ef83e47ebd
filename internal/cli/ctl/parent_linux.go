package ctl

import "syscall"

// dieWithParent makes the kernel kill the child if this process dies, because the lock's lease is
// then no longer renewed.
func dieWithParent(a *syscall.SysProcAttr) { a.Pdeathsig = syscall.SIGKILL }
