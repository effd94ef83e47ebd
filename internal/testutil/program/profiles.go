package program

import "os"

// noSystemProfile names the variable that replaces /var/lib/muster/profile.
const noSystemProfile = "MUSTERTEST_SYSTEM_PROFILE"

// HideProfiles keeps this process, and children that inherit its environment, from using the
// developer's profiles. Call it in the TestMain of a package that runs ctl or sdk.ConfigFromEnv
// without [Start]. A test can still choose a profile with --profile.
func HideProfiles() {
	_ = os.Setenv("MUSTERCTL_PROFILE", "none") // fails only for an invalid name
	_ = os.Setenv(noSystemProfile, os.DevNull)
}
