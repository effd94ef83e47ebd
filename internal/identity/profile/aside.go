package profile

import "time"

// AsideDir returns where to move the profile in dir when a new cluster's profile replaces it.
func AsideDir(dir string, now time.Time) string {
	return dir + ".old-" + now.UTC().Format("20060102T150405.000Z")
}
