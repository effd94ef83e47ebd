//go:build unix && !linux

package proctree

import "syscall"

func adoptDescendants(*syscall.SysProcAttr) {}

func descendants(bool) (pids []int, ok bool) { return nil, false }
