//go:build !linux

package systemd

import "context"

// Imitate does nothing on a system without systemd.
func Imitate(context.Context, string) (writable []string, _ error) { return nil, nil }
