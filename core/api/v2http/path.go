package v2http

import (
	"path"
	"strings"
	"unicode/utf8"
)

// maxDepth is how many parts a path may have. Each directory on the way is looked at by its whole path, and listed
// with it, so that without a limit the cost grows with the square of a path's length.
const maxDepth = 128

// tooDeep tells whether a path has more parts than it may have.
func tooDeep(p string) bool { return strings.Count(p, "/") > maxDepth }

// clean makes a node's path of what a client says: "/" is the root, no other path ends in a slash.
func clean(p string) string { return path.Clean("/" + p) }

// pathOf is the path that a v3 key has in v2, and whether the key stands for an explicit
// directory. Keys that v2 has no path for are not ok: nobody could ask for them.
func pathOf(key []byte) (p string, dir, ok bool) {
	p, dir = strings.CutSuffix(string(key), "/")
	return p, dir, p != "" && !tooDeep(p) && utf8.ValidString(p) && path.Clean("/"+p) == p
}

// dirKey is the v3 key of an explicit directory, which begins the keys of all that lies in it.
func dirKey(p string) string {
	if p == "/" {
		return p
	}
	return p + "/"
}

// belowEnd is the first v3 key after those that begin with dirKey(p).
func belowEnd(p string) string {
	d := dirKey(p)
	return d[:len(d)-1] + "0" // '0' follows '/'
}

// above lists the directories that p lies in, from the top, but for the root.
func above(p string) []string {
	var dirs []string
	for i := 1; i < len(p); i++ {
		if p[i] == '/' {
			dirs = append(dirs, p[:i])
		}
	}
	return dirs
}

// within tells whether p is dir or lies in it.
func within(p, dir string) bool { return p == dir || strings.HasPrefix(p, dirKey(dir)) }

// hidden tells whether p can't be seen from dir: it or a directory on the way begins with an underscore.
func hidden(p, dir string) bool {
	return within(p, dir) && p != dir && strings.Contains("/"+p[len(dirKey(dir)):], "/_")
}
