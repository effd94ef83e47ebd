package harness

import (
	"bytes"
	"context"
	"encoding/json"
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

// A Process is a program started by a test. It is killed when the test ends.
type Process = cluster.Process

// Start starts a program whose environment contains only PATH and env.
func Start(t *testing.T, out *program.Output, dir string, env []string, path string, args ...string) *Process {
	t.Helper()
	p, err := program.Start(out, dir, env, obeyingClock(t, path, env), args...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	return &Process{Process: p}
}

// Tail returns the end of a long output.
func Tail(s string) string { return program.Tail(s) }

// A Result holds the output and exit code of a program that ran to completion.
type Result struct {
	Code           int
	Stdout, Stderr string
}

// RunProgram runs a program to completion.
func RunProgram(t *testing.T, env []string, stdin, path string, args ...string) Result {
	t.Helper()
	path = obeyingClock(t, path, env)
	// only a hung program takes this long
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir = t.TempDir()
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), program.StateEnv + "=" + cmd.Dir}, env...)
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
		t.Fatalf("%s %v did not exit; output:\n%s%s",
			filepath.Base(path), args, Tail(out.String()), Tail(errs.String()))
	}
	return Result{cmd.ProcessState.ExitCode(), out.String(), errs.String()}
}

// RequireNoTrace fails the test if text contains a stack trace.
func RequireNoTrace(t *testing.T, name, text string) {
	t.Helper()
	if trace := program.Trace(text); trace != "" {
		t.Errorf("%s printed a stack trace:\n%s", name, trace)
	}
}

// RequireRefusal checks that a program exited with code and printed one error line on stderr that
// contains all of wants. Earlier log lines are ignored unless they are errors.
func RequireRefusal(t *testing.T, r Result, code int, wants ...string) {
	t.Helper()
	RequireNoTrace(t, "muster", r.Stdout+r.Stderr)
	if r.Code != code {
		t.Errorf("exit code %d, want %d", r.Code, code)
	}
	var plain []string
	for line := range strings.SplitSeq(strings.TrimSpace(r.Stderr), "\n") {
		var entry struct{ Level, Msg string }
		switch {
		case strings.HasPrefix(line, "time="): // a log line of the sidecar
		case json.Unmarshal([]byte(line), &entry) != nil:
			plain = append(plain, line)
		case entry.Level == "error" && entry.Msg != "member stops":
			t.Errorf("logged an additional error: %s", line)
		}
	}
	if len(plain) != 1 || !strings.HasPrefix(plain[0], "muster: ") {
		t.Errorf("stderr has %d lines beside the log, want one that begins with \"muster: \":\n%s",
			len(plain), Tail(r.Stderr))
		return
	}
	for _, want := range wants {
		if !strings.Contains(plain[0], want) {
			t.Errorf("%q does not contain %q", plain[0], want)
		}
	}
}

// Says fails the test unless the program exited with code and printed all of want on standard error.
func (r Result) Says(t *testing.T, code int, want ...string) Result {
	t.Helper()
	for _, text := range append(want, "") {
		if r.Code != code || !strings.Contains(r.Stderr, text) {
			t.Fatalf("exit code %d, want %d and %q:\n%s%s", r.Code, code, text, r.Stdout, r.Stderr)
		}
	}
	return r
}

// FirstLine returns s up to its first newline.
func FirstLine(s string) string {
	line, _, _ := strings.Cut(s, "\n")
	return line
}
