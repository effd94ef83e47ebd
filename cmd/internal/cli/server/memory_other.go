//go:build !linux

package server

import "errors"

func lockMemory() error { return errors.New("locking memory is not supported on this system") }
