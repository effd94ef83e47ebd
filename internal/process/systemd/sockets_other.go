//go:build !linux

package systemd

import (
	"errors"
	"syscall"
)

func deposit(string, string, syscall.Conn) error { return errors.ErrUnsupported }

func shorten(path string) (short string, done func()) { return path, func() {} }
