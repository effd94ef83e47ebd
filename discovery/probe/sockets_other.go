//go:build !linux

package probe

import (
	"errors"
	"net/netip"
)

type socketTable struct{}

func openSocketTable() (*socketTable, error) { return nil, errors.ErrUnsupported }

func (*socketTable) hasListener(netip.AddrPort) (bool, error) { return false, errors.ErrUnsupported }

func (*socketTable) close() {}
