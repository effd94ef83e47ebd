package slot

import "os"

// lock only opens the file, so on Windows every test gets a slot at once.
func lock(name string, _ bool) (*os.File, error) {
	return os.OpenFile(name, os.O_CREATE|os.O_RDWR, 0o600)
}
