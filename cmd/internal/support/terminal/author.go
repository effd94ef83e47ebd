package terminal

import (
	"os"
	"os/user"
)

// Author returns USER@HOST, the default author of a change. Under sudo, USER is the user who ran it.
// All commands must agree on this name, because a resume by an unknown author ends everyone's drains.
func Author() string {
	name := os.Getenv("SUDO_USER")
	if u, err := user.Current(); err == nil && name == "" {
		name = u.Username
	}
	if host, err := os.Hostname(); err == nil {
		name += "@" + host
	}
	return name
}
