package clientinfo

import (
	"net/url"
	"os"
	"path/filepath"
)

// UserAgent returns the SDK's user agent, which names the executable. A member that is short of
// memory uses it to tell the programs of one host apart.
func UserAgent() string {
	path, _ := os.Executable() // without it, programs share one name
	return "muster-sdk/" + url.QueryEscape(filepath.Base(path))
}
