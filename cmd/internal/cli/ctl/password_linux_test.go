package ctl

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestPasswordPromptOnTerminal(t *testing.T) {
	if os.Getenv("CTL_TEST_PROMPT") != "" {
		secret, err := AskSecret(os.Stdin, bufio.NewReader(os.Stdin), os.Stdout, "?")
		fmt.Printf("%q %v", secret, err)
		if s, ok := errors.AsType[signaled](err); ok {
			os.Exit(s.ExitCode())
		}
		os.Exit(0)
	}
	slot.Parallel(t)
	for name, c := range map[string]struct{ keys, want string }{
		"Enter":   {"a\tb\r", `"a\tb" <nil>`},
		"editing": {"x\x15a bc \x17dé\x7fe\r", `"a de" <nil>`},
		"Ctrl-D":  {"\x04", `"" EOF`},
		"Ctrl-C":  {"ab\x03", ""},
	} {
		t.Run(name, func(t *testing.T) {
			keyboard, tty := program.OpenTerminal(t)
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestPasswordPromptOnTerminal$")
			cmd.Env, cmd.Stdin = append(os.Environ(), "CTL_TEST_PROMPT=1"), tty
			cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
			stdout, err := cmd.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			echoes := func() bool {
				mode, err := unix.IoctlGetTermios(int(tty.Fd()), unix.TCGETS)
				if err != nil {
					t.Fatal(err)
				}
				return mode.Lflag&unix.ECHO != 0
			}
			out := bufio.NewReader(stdout)
			if _, err := out.ReadString('?'); err != nil {
				t.Fatal(err)
			}
			if echoes() {
				t.Error("echo is on at the prompt")
			}
			if _, err := keyboard.WriteString(c.keys); err != nil {
				t.Fatal(err)
			}
			got, _ := io.ReadAll(out)
			err = cmd.Wait()
			status := cmd.ProcessState.Sys().(syscall.WaitStatus)
			if c.want == "" {
				if status.Signal() != syscall.SIGINT && status.ExitStatus() != 130 {
					t.Errorf("ended with %v, want an interrupt", err)
				}
			} else if strings.TrimSpace(string(got)) != c.want {
				t.Errorf("got %q, %v; want %s", got, err, c.want)
			}
			if !echoes() {
				t.Error("echo was not restored")
			}
		})
	}
}
