package program

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// Package profile reads these variables. The first replaces /var/lib/muster/profile. The second
// names a configuration directory whose profiles are neither read nor written.
const (
	systemProfile = "MUSTERTEST_SYSTEM_PROFILE"
	hiddenConfig  = "MUSTERTEST_HIDDEN_CONFIG"
)

// StateEnv names the variable with which package statedir moves the default data directories of
// daemons into another directory. It also hides the socket of the developer's agent.
const StateEnv = "MUSTERTEST_STATE_DIR"

// newStateDir returns an unused path for StateEnv. A daemon creates it if it has something to save.
func newStateDir() string { return filepath.Join(os.TempDir(), "muster-state-"+rand.Text()) }

// HideProfiles keeps this process, and children that inherit its environment, away from the
// developer's profiles and daemons' identities, and from the variables that name the developer's
// servers. Call it before tests that run a command or sdk.ConfigFromEnv without [Start]. A test can
// still use profiles by path, or in a home directory of its own.
func HideProfiles() {
	if os.Getenv(systemProfile) == "" { // otherwise a test has chosen this process's variables
		unsetSettings()
	}

	config, _ := os.UserConfigDir()     // empty if there is none to hide
	_ = os.Setenv(hiddenConfig, config) // fails only for an invalid name
	_ = os.Setenv(systemProfile, os.DevNull)
	if os.Getenv(StateEnv) == "" {
		_ = os.Setenv(StateEnv, newStateDir())
	}
}

// unsetSettings removes the variables that configure Muster, etcd or Consul, except those that
// configure the tests. The Makefile does the same for all packages.
func unsetSettings() {
	setting := regexp.MustCompile(`^(MUSTER|MUSTERCTL|ETCD|ETCDCTL|CONSUL)_`)
	forTests := regexp.MustCompile(`^(MUSTER_(E2E|TEST|STALLED)_|ETCD_CLIENT_DEBUG)`)
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if setting.MatchString(name) && !forTests.MatchString(name) {
			_ = os.Unsetenv(name) // fails only for an invalid name
		}
	}
}
