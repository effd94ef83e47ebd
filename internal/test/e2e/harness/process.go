package e2e

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A process is a program started by a test. It is killed when the test ends.
type process = cluster.Process

// start starts a program whose environment contains only PATH and env.
func start(t *testing.T, out *program.Output, dir string, env []string, path string, args ...string) *process {
	t.Helper()
	p, err := program.Start(out, dir, env, obeyingClock(t, path, env), args...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	return &process{Process: p}
}

func tail(s string) string { return program.Tail(s) }

// A result holds the output and exit code of a program that ran to completion.
type result struct {
	code           int
	stdout, stderr string
}

// runProgram runs a program to completion.
func runProgram(t *testing.T, env []string, stdin, path string, args ...string) result {
	t.Helper()
	path = obeyingClock(t, path, env)
	// only a hung program takes this long
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir = t.TempDir()
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH")}, env...)
	cmd.Stdin = strings.NewReader(stdin)
	cmd.SysProcAttr = program.WithParent()
	cmd.WaitDelay = time.Second
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatalf("%s %v: %v", path, args, err)
	}
	if ctx.Err() != nil {
		t.Fatalf("%s %v did not exit; output:\n%s%s", filepath.Base(path), args, tail(out.String()), tail(errs.String()))
	}
	return result{cmd.ProcessState.ExitCode(), out.String(), errs.String()}
}

// requireNoTrace fails the test if text contains a stack trace.
func requireNoTrace(t *testing.T, name, text string) {
	t.Helper()
	if trace := program.Trace(text); trace != "" {
		t.Errorf("%s printed a stack trace:\n%s", name, trace)
	}
}
