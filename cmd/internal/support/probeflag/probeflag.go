// Package probeflag defines the flag --probe-suspects, which each program that answers lookups has.
package probeflag

import (
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/discovery/catalog"
)

// Add defines the flag on fs. Its default is the current value of scope.
func Add(fs *pflag.FlagSet, scope *catalog.ProbeScope) {
	fs.Var(value{scope}, "probe-suspects", "which suspect instances to test with a TCP connection while they "+
		`outnumber the healthy and reachable ones: "all", `+
		`only those at the addresses of their agents' "hosts", or "none"`)
}

type value struct{ *catalog.ProbeScope }

func (v value) Set(text string) error { return v.UnmarshalText([]byte(text)) }

func (value) Type() string { return "string" }
