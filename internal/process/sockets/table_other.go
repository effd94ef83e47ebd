//go:build !linux

package sockets

import (
	"errors"
	"net/netip"
)

// A Table cannot be opened on this system.
type Table struct{}

// Open fails.
func Open() (*Table, error) { return nil, errors.ErrUnsupported }

// HasListener fails.
func (*Table) HasListener(netip.AddrPort) (bool, error) { return false, errors.ErrUnsupported }

// Close does nothing.
func (*Table) Close() {}

func dump(uint32, uint16) ([]Socket, error) { return nil, errors.ErrUnsupported }
