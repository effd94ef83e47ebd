package harness

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

// ReleaseSource extracts the last release into a temporary directory and returns that directory.
func ReleaseSource(t *testing.T) string {
	t.Helper()
	root, source, commit := "../../../..", t.TempDir(), prereq.LastRelease(t)
	out, err := exec.CommandContext(t.Context(), "bash", "-c", `set -o pipefail; git -C "$1" archive "$2" | tar -x -C "$3"`, "-", root, commit, source).CombinedOutput()
	if err != nil {
		t.Fatalf("extract the release %s: %v\n%s", commit, err, out)
	}
	return source
}

// BuildAgainstRelease builds a program in this package's testdata with the last release's packages,
// and returns its path.
func BuildAgainstRelease(t *testing.T, name string) string {
	t.Helper()
	source, binary := ReleaseSource(t), filepath.Join(t.TempDir(), name)
	pkg := "./internal/test/e2e/harness/testdata/" + name
	dir := filepath.Join(source, pkg)
	err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(filepath.Join("../harness/testdata", name))))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-buildvcs=false", "-o", binary, pkg)
	cmd.Dir, cmd.Env = source, append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build %s against the last release: %v\n%s", name, err, out)
	}
	return binary
}
