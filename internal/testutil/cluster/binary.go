package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const (
	// BinaryEnv names an environment variable that holds the path of a muster binary. If it is set,
	// this module's tests use that binary instead of building one.
	BinaryEnv = "MUSTER_E2E_BINARY"
	// ServerEnv names an environment variable that holds the command line of a server that accepts
	// etcd's flags.
	ServerEnv = "MUSTER_TEST_SERVER"

	module = "github.com/musterhq/muster"
	remedy = "install muster in PATH, or set " + ServerEnv + ` to a command such as "/opt/muster server --dns-listen="`
)

// Build returns the path of the binary under test. Unless BinaryEnv is set, it builds the binary
// into dir without cgo, like a release.
func Build(dir string) (string, error) {
	if path := os.Getenv(BinaryEnv); path != "" {
		return asOneWord(path, dir)
	}
	cmd := exec.Command("go", "build")
	cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0")
	return buildCached(cmd, dir)
}

// asOneWord returns a program's absolute path. If that has a space, it returns a link in dir instead,
// because tests put the path into scripts and unit files.
func asOneWord(path, dir string) (string, error) {
	path, err := filepath.Abs(path)
	if err != nil || !strings.Contains(path, " ") {
		return path, err
	}
	link := filepath.Join(dir, filepath.Base(path))
	return link, os.Symlink(path, link)
}

// ServerCommand returns the command that starts a member, without the member's flags. Package
// mustertest documents the search order.
func ServerCommand(tb testing.TB) []string {
	tb.Helper()
	if command := splitCommand(os.Getenv(ServerEnv)); len(command) > 0 {
		return command
	}
	return []string{findServer(tb), "server", "--dns-listen="}
}

// splitCommand splits a command line at spaces. The program's path may be in double quotes.
func splitCommand(line string) []string {
	quoted, ok := strings.CutPrefix(line, `"`)
	if !ok {
		return strings.Fields(line)
	}
	path, args, _ := strings.Cut(quoted, `"`)
	return append([]string{path}, strings.Fields(args)...)
}

func findServer(tb testing.TB) string {
	tb.Helper()
	must := func(path string, err error) string {
		tb.Helper()
		if err != nil {
			tb.Fatalf("%v\nInstead, %s", err, remedy)
		}
		return path
	}
	out, listErr := exec.Command("go", "list", "-m", "-f", "{{.Main}} {{.Dir}}", module).Output()
	isMain, dir, _ := strings.Cut(strings.TrimRight(string(out), "\r\n"), " ")
	if isMain == "true" {
		return must(Build(tb.TempDir()))
	}
	if installed, err := exec.LookPath(binaryName); err == nil {
		tb.Logf("mustertest: using %s", installed)
		return installed
	}
	if listErr != nil || dir == "" {
		tb.Fatalf("mustertest: found neither %s in PATH nor the source of %s (go list: %v); %s", binaryName, module, listErr, remedy)
	}
	// Build Muster's module separately from the user's module, whose go.sum lacks the server's
	// dependencies.
	cmd := exec.Command("go", "build", "-mod=readonly", "-buildvcs=false")
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "GOWORK=off")
	return must(buildCached(cmd, tb.TempDir()))
}

// buildCached runs the command goBuild and returns the path of the resulting binary in dir.
//
// Linking takes longer than most tests. The binary is therefore built in the user's cache
// directory, where go build relinks it only if it is stale. A lock protects that directory during
// the build. The file in dir is a hard link or a copy, so later builds do not affect it.
func buildCached(goBuild *exec.Cmd, dir string) (string, error) {
	path := filepath.Join(dir, binaryName)
	target := path
	if cache, err := os.UserCacheDir(); err == nil {
		cache = filepath.Join(cache, "muster-test")
		if unlock, err := lock(cache); err == nil {
			defer unlock()
			target = filepath.Join(cache, binaryName)
		}
	}
	goBuild.Args = append(goBuild.Args, "-o", target, module+"/cmd/muster")
	if out, err := goBuild.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the server under test: %w\n%s", err, out)
	}
	if target == path || os.Link(target, path) == nil {
		return path, nil
	}
	// A hard link failed, as it does across file systems, so copy the file.
	data, err := os.ReadFile(target)
	if err == nil {
		err = os.WriteFile(path, data, 0o755)
	}
	if err != nil {
		return "", fmt.Errorf("copy the server under test: %w", err)
	}
	return path, nil
}
