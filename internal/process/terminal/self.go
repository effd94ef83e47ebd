package terminal

import (
	"os"
	"strconv"
	"strings"
)

// Self returns what the user can type to run this program again.
func Self() string {
	if strings.Contains(os.Args[0], "go-build") {
		return "go run ./cmd/muster"
	}
	return Quote(os.Args[0])
}

// Quote returns a path as one word of a suggested command.
func Quote(path string) string {
	if strings.ContainsAny(path, " \t'\"") {
		return strconv.Quote(path)
	}
	return path
}
