package connect

import "github.com/musterhq/muster/internal/identity/clientenv"

// ReadPassword returns the first line of a password file.
func ReadPassword(file string) (string, error) { return clientenv.ReadPassword(file) }
