//go:build !unix

package template

import "io/fs"

func owner(fs.FileInfo) (uid, gid int) { return -1, -1 }
