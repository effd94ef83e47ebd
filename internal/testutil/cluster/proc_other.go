//go:build !linux

package cluster

import "errors"

func awaitStop(int) {}

// lock is not supported on this platform, so tests cannot share a cached binary and must link their
// own.
func lock(string) (unlock func(), err error) { return nil, errors.ErrUnsupported }
