package program

import "os"

// Package profile reads these variables. The first replaces /var/lib/muster/profile. The second
// names a configuration directory whose profiles are neither read nor written.
const (
	systemProfile = "MUSTERTEST_SYSTEM_PROFILE"
	hiddenConfig  = "MUSTERTEST_HIDDEN_CONFIG"
)

// HideProfiles keeps this process, and children that inherit its environment, away from the
// developer's profiles. Call it before tests that run ctl or sdk.ConfigFromEnv without [Start]. A
// test can still use profiles by path, or in a home directory of its own.
func HideProfiles() {
	config, _ := os.UserConfigDir()     // empty if there is none to hide
	_ = os.Setenv(hiddenConfig, config) // fails only for an invalid name
	_ = os.Setenv(systemProfile, os.DevNull)
}
