package ctl

import "os"

// ownedByCaller returns true, because new files inherit their directory's permissions on Windows.
func ownedByCaller(os.FileInfo) bool { return true }
