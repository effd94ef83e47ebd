//go:build !linux

package cluster

import "errors"

func awaitStop(int) {}

// lock is not supported on this platform, so every test links its own binary.
func lock(string) (unlock func(), err error) { return nil, errors.ErrUnsupported }
