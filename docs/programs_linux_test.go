package docs

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

// programOutput lists, for each program in go.md, a text that the program prints when it works. The
// order is that of the page.
var programOutput = []string{
	"config/limit = 100", "deployed at revision", "holding the lock", "leading with token",
	"sending to: ann", "billing order 1041", "the rate is 10", "is registered", "serving as",
}

// programsEnv passes the directory of the built programs to the process that has the fixture.
const programsEnv = "MUSTERTEST_GUIDE_PROGRAMS"

func TestTheGoProgramsRunInAnotherModule(t *testing.T) {
	sandboxed := os.Getenv(programsEnv) != ""
	if !sandboxed {
		// Compile before the parallel tests start, because they measure time.
		must.Do(t, os.Setenv(programsEnv, buildPrograms(t))) //nolint:usetesting // t.Setenv forbids parallel tests
		t.Cleanup(func() { os.Unsetenv(programsEnv) })
	}
	slot.Parallel(t)

	if !sandboxed {
		runPrograms(t, []string{"MUSTER_ENDPOINTS=" + strings.Join(mustertest.Start(t, 1).Endpoints(), ",")})
	}
	cluster.WithProduction(t, func(p *cluster.Production) {
		h2 := p.Host("h2")
		p.Host("laptop").Run(preparation(t, "guides/go.md"))
		h2.Run(nameUser("anne"))
		h2.Await("muster ctl get config/limit")
		runPrograms(t, nil, "sh", h2.Shell())
	})
}

// buildPrograms copies the programs and the example test from the Go guide into a separate module, as
// a reader would. It runs the test, and returns the directory of the programs.
func buildPrograms(t *testing.T) string {
	text, err := os.ReadFile("guides/go.md")
	if err != nil {
		t.Fatal(err)
	}
	blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllSubmatch(text, -1)
	if len(blocks) != len(programOutput)+2 {
		t.Fatalf("found %d Go blocks; want main.go, %d programs and a test", len(blocks), len(programOutput))
	}
	module, bin := t.TempDir(), t.TempDir()
	files := map[string][]byte{"hello_test.go": blocks[len(blocks)-1][1]}
	anyPort := []byte(`"127.0.0.1:0"`) // the programs also run outside a network namespace
	for i := range programOutput {
		files[fmt.Sprintf("program%d/main.go", i)] = blocks[0][1]
		files[fmt.Sprintf("program%d/run.go", i)] = bytes.ReplaceAll(blocks[i+1][1], []byte(`":8080"`), anyPort)
	}
	// With this repository's go.sum, the build needs only the module cache. `go mod tidy` then
	// removes the entries that a reader's module would not have.
	if files["go.sum"], err = os.ReadFile("../go.sum"); err != nil {
		t.Fatal(err)
	}
	for name, content := range files {
		path := filepath.Join(module, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"mod", "init", "example.com/hello"},
		{"mod", "edit", "-replace", "github.com/musterhq/muster=" + root},
		{"mod", "tidy", "-e"},
		{"build", "-ldflags=-s -w", "-o", bin + string(filepath.Separator), "./..."},
		{"test", "-vet=off", "-count=1", "."},
	} {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir = module
		// Tidy would ask the checksum database about a cached module that go.sum does not list.
		cmd.Env = append(cmd.Environ(), "GOPROXY=off", "GOSUMDB=off", "GOWORK=off")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("go %v: %v\n%s", args, err, out)
		}
	}
	return bin
}

// runPrograms runs each program until it has printed its text, as the last argument of any wrapper.
func runPrograms(t *testing.T, env []string, wrapper ...string) {
	for i, want := range programOutput {
		command := append(slices.Clip(wrapper), filepath.Join(os.Getenv(programsEnv), fmt.Sprint("program", i)))
		p, err := program.Start(program.NewOutput(), "", env, command[0], command[1:]...)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		if err := p.AwaitLine(ctx, want); err != nil {
			t.Errorf("program %d %v", i+1, err)
		}
		cancel()
		p.Kill()
	}
}
