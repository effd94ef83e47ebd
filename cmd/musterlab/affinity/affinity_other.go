//go:build !linux

package affinity

import (
	"errors"
	"fmt"
	"os/exec"
)

var errNotLinux = fmt.Errorf("CPU affinity requires Linux: %w", errors.ErrUnsupported)

// Cores is not supported on this system.
func Cores() ([]int, error) { return nil, errNotLinux }

// StartOn is not supported on this system.
func StartOn(*exec.Cmd, int) error { return errNotLinux }
