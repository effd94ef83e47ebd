package ctl

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strings"
	"syscall"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
)

// findEditor returns the command line of the user's editor. A default editor needs a terminal as its
// input.
func findEditor(in io.Reader) (string, error) {
	if editor := cmp.Or(strings.TrimSpace(os.Getenv("VISUAL")), strings.TrimSpace(os.Getenv("EDITOR"))); editor != "" {
		return editor, nil
	}
	for _, editor := range []string{"editor", "vi", "nano", "notepad"} {
		if _, err := exec.LookPath(editor); err == nil && terminal.Is(in) {
			return editor, nil
		}
	}
	return "", &failure{
		code: exitError, text: "no editor is set",
		hint: "set VISUAL or EDITOR, or use 'muster ctl get --raw' and 'muster ctl put' in a script",
	}
}

// editorArgs returns the arguments that open file. As for git, editor is a command for the shell.
// On Windows, it is a program, which may be in double quotes, and its arguments.
func editorArgs(editor, file string) []string {
	if _, err := exec.LookPath(editor); err == nil {
		return []string{editor, file}
	}
	if runtime.GOOS != "windows" {
		return []string{"/bin/sh", "-c", editor + ` "$@"`, "sh", file}
	}

	program, rest, _ := strings.Cut(editor, " ")
	if quoted, ok := strings.CutPrefix(editor, `"`); ok {
		program, rest, _ = strings.Cut(quoted, `"`)
	}
	return append(append([]string{program}, strings.Fields(rest)...), file)
}

// runEditor opens file in the editor, and waits until that exits. It outlasts the signals that would
// end ctl, so that the caller can remove the file or say where it is.
func (v *invocation) runEditor(ctx context.Context, editor, file string) error {
	// The terminal sends these signals to the editor too, which decides what they mean.
	typed := make(chan os.Signal, 1)
	signal.Notify(typed, syscall.SIGINT, syscall.SIGQUIT)
	defer signal.Stop(typed)
	ctx, stop := cancelOn(ctx, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()

	args := editorArgs(editor, file)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.Stdin, cmd.Stdout, cmd.Stderr = v.in, v.out, v.err
	if !v.results.terminal {
		cmd.Stdout = v.err // a pipe gets only the result
	}
	if err := cmd.Run(); err != nil {
		return interruption(ctx, &failure{
			code: exitError, text: fmt.Sprintf("the editor %q failed, so nothing was stored: %v", editor, err),
		})
	}
	return nil
}
