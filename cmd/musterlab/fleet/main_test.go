package fleet

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

// TestMain runs the benchmark, unless the go command has passed its flags for tests.
func TestMain(m *testing.M) {
	if slices.ContainsFunc(os.Args, func(arg string) bool { return strings.HasPrefix(arg, "-test.") }) {
		m.Run()
		return
	}
	if err := runRole(); err != nil {
		fmt.Fprintln(os.Stderr, "fleet:", err)
		os.Exit(1)
	}
}
