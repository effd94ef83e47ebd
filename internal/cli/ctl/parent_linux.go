package ctl

import "syscall"

// dieWithParent makes the kernel kill the child if this process dies. The child must not keep
// running, because nothing would renew the lease of its lock.
func dieWithParent(a *syscall.SysProcAttr) { a.Pdeathsig = syscall.SIGKILL }
