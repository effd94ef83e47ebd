// Package statedir names the default data directories of daemons.
package statedir

import (
	"cmp"
	"os"
	"path/filepath"
)

// variable keeps tests away from the developer's identities and agent. It names a directory that
// replaces both /var/lib and the user's state directory.
const variable = "MUSTERTEST_STATE_DIR"

// System returns the directory of a daemon that runs as root. That is systemDir, except in tests.
func System(systemDir string) string {
	if dir := os.Getenv(variable); dir != "" {
		return filepath.Join(dir, filepath.Base(systemDir))
	}
	return systemDir
}

// Default returns the directory of a daemon that runs as this process's user: systemDir for root and
// for a user without a home, and otherwise one of the same name in the user's state directory.
func Default(systemDir string, getenv func(string) string) string {
	home := cmp.Or(getenv("HOME"), getenv("USERPROFILE"))
	if os.Geteuid() == 0 || home == "" || os.Getenv(variable) != "" {
		return System(systemDir)
	}

	state := cmp.Or(getenv("XDG_STATE_HOME"), filepath.Join(home, ".local", "state"))
	return filepath.Join(state, filepath.Base(systemDir))
}
