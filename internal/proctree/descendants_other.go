//go:build unix && !linux

package proctree

import "syscall"

func adoptDescendants(*syscall.SysProcAttr) {}

func descendants() (pids []int, ok bool) { return nil, false }
