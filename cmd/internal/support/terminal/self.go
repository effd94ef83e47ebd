package terminal

import (
	"os"
	"runtime"
	"strings"

	"github.com/musterhq/muster/internal/base/termescape"
)

// Self returns what the user can type to run this program again.
func Self() string {
	if strings.Contains(os.Args[0], "go-build") {
		return "go run ./cmd/muster"
	}
	return Quote(os.Args[0])
}

// Quote returns a path as one word of a suggested command, for this system's shell.
func Quote(path string) string {
	switch {
	case runtime.GOOS != "windows":
		return termescape.ShellWord(path)
	case strings.ContainsAny(path, " '&()"):
		return `"` + path + `"`
	}
	return path
}
