package main

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// program is the path of the binary under test, or "" with -short. TestMain sets it.
var program string

func TestMain(m *testing.M) {
	flag.Parse()
	os.Exit(runTests(m))
}

// buildEtcdRecipes returns the path of the program that --etcd-recipes needs.
func buildEtcdRecipes(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "etcd-recipes")
	if out, err := exec.Command("go", "test", "-c", "-o", path, "./etcdrecipes").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return path
}

func runTests(m *testing.M) int {
	if !testing.Short() {
		dir, err := os.MkdirTemp("", "musterlab-test-")
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		defer os.RemoveAll(dir)
		if program, err = cluster.Build(dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
	}
	code := m.Run()
	if err := goleak.Find(); err != nil && code == 0 {
		fmt.Fprintln(os.Stderr, "musterlab:", err)
		code = 1
	}
	return code
}
