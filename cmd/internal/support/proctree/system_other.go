//go:build unix && !linux

package proctree

import "syscall"

const getTermios, setTermios = syscall.TIOCGETA, syscall.TIOCSETA

func adoptDescendants(*syscall.SysProcAttr) {}

func takeOwnersName() {}

func dieAtOnce(syscall.Signal) {}

func descendants(bool) (pids []int, ok bool) { return nil, false }
