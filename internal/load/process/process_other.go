//go:build !linux

package process

import (
	"errors"
	"fmt"
	"runtime"
	"time"
)

// Memory holds the current and peak resident memory of a process, in bytes.
type Memory struct{ Resident, Peak int64 }

// ErrNoListener means that no listening process was found for a port.
var ErrNoListener = errors.New("no process found")

func unsupported(what string) error {
	return fmt.Errorf("%s: requires linux, not %s: %w", what, runtime.GOOS, errors.ErrUnsupported)
}

// CPU is not supported on this system.
func CPU(int) (time.Duration, error) { return 0, unsupported("reading the CPU time of a process") }

// Ticks is not supported on this system.
func Ticks(int) (user, kernel uint64, err error) {
	return 0, 0, unsupported("reading the CPU time of a process")
}

// MemoryOf is not supported on this system.
func MemoryOf(int) (Memory, error) { return Memory{}, unsupported("memory of a process") }

// ResetPeak is not supported on this system.
func ResetPeak(int) error { return unsupported("resetting a process's peak memory") }

// Listener is not supported on this system.
func Listener(int) (int, error) {
	return 0, errors.Join(ErrNoListener, unsupported("finding the process that listens on a port"))
}

// WakeUps is not supported on this system.
func WakeUps(int) (int64, error) { return 0, unsupported("wake-ups of a process") }
