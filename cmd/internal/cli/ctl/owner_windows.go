package ctl

import "os"

// ownedByCaller returns true, because new files inherit their directory's permissions on Windows.
func ownedByCaller(os.FileInfo) bool { return true }

// keepOwner does nothing, for the same reason.
func keepOwner(string) error { return nil }
