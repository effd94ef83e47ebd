//go:build testclock

package main

import (
	"os"
	"time"

	"github.com/musterhq/muster/internal/identity/certclock"
)

// The tag affects only this package, so that the test binary shares all other compiled packages.
func init() {
	if d, err := time.ParseDuration(os.Getenv(certclock.Variable)); err == nil {
		certclock.Shift(d)
	}
}
