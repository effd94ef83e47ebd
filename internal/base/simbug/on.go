//go:build simbugs

package simbug

import (
	"os"
	"sync/atomic"
)

// Enabled reports whether this build can enable bugs.
const Enabled = true

// active is a global because the bugs are spread over the whole program, and
// only one simulation runs at a time.
var active atomic.Pointer[Bug]

func init() { Switch(Bug(os.Getenv(Env))) }

// On reports whether b is enabled.
func On(b Bug) bool {
	a := active.Load()
	return a != nil && *a == b
}

// Switch enables b and disables all other bugs. The empty name disables all.
func Switch(b Bug) {
	if b == "" {
		active.Store(nil)
		return
	}
	active.Store(&b)
}
