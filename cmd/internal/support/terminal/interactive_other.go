//go:build !unix

package terminal

import "io"

// Interactive returns false, because only process groups tell a user's terminal from a script's.
func Interactive(io.Writer) bool { return false }
