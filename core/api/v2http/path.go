package v2http

import (
	"path"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/core/machine"
)

const maxDepth = machine.MaxV2Depth

func tooDeep(p string) bool { return strings.Count(p, "/") > maxDepth }

// clean normalizes a client's path. Only the root, "/", ends in a slash.
func clean(p string) string { return path.Clean("/" + p) }

// pathOf returns the v2 path of a v3 key, and whether the key marks an explicit directory. ok is
// false if the key is not a valid v2 path.
func pathOf(key []byte) (p string, dir, ok bool) {
	p, dir = strings.CutSuffix(string(key), "/")
	return p, dir, p != "" && !tooDeep(p) && utf8.ValidString(p) && p[0] == '/' && path.Clean(p) == p
}

// dirKey returns the marker key of directory p, which is also the prefix of all keys in it.
func dirKey(p string) string {
	if p == "/" {
		return p
	}
	return p + "/"
}

// dirEnd returns the range end for the prefix dirKey(p).
func dirEnd(p string) string {
	d := dirKey(p)
	return d[:len(d)-1] + "0" // '0' follows '/'
}

// ancestors returns the directories that contain p from the top down, excluding the root.
func ancestors(p string) []string {
	var dirs []string
	for i := 1; i < len(p); i++ {
		if p[i] == '/' {
			dirs = append(dirs, p[:i])
		}
	}
	return dirs
}

// within reports whether p is dir or a descendant of dir.
func within(p, dir string) bool { return p == dir || strings.HasPrefix(p, dirKey(dir)) }

// hidden reports whether any segment of p below dir begins with an underscore.
func hidden(p, dir string) bool {
	return within(p, dir) && p != dir && strings.Contains("/"+p[len(dirKey(dir)):], "/_")
}
