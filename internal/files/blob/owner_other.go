//go:build !unix

package blob

import "io/fs"

func foreignOwner(fs.FileInfo) (uid, gid int, ok bool) { return 0, 0, false }
