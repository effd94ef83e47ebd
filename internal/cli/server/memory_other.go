//go:build !linux

package server

import "errors"

func lockMemory() error { return errors.New("is not supported on this system") }
