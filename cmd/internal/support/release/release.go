// Package release identifies the release of Muster that a process runs.
package release

import "runtime/debug"

// Version returns the module version of this build: a tag such as "v0.3.0", or a pseudo-version.
func Version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok || info.Main.Version == "" {
		return "unknown"
	}
	return info.Main.Version
}
