package ctlv2

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// The exit codes, which are the same as in etcdctl.
const (
	exitError      = 1 // includes invalid arguments
	exitConnection = 2
	exitInput      = 3
	exitServer     = 4
	exitUnhealthy  = 5
)

// A failure is an error with an exit code. Its text field is the complete message to print.
type failure struct {
	code int
	text string
}

func (f *failure) Error() string { return f.text }
func (f *failure) ExitCode() int { return f.code }
func (*failure) Reported() bool  { return true }

// plainError returns an error that is printed without a prefix.
func plainError(format string, args ...any) error {
	return &failure{exitError, fmt.Sprintf(format, args...)}
}

// prefixedError formats err as etcdctl's key commands do, with the prefix "Error:" and two spaces.
func prefixedError(code int, err error) error {
	text := fmt.Sprintf("Error:  %v", err)
	if unavailable := (*client.Unavailable)(nil); errors.As(err, &unavailable) {
		text += "\n" + unavailable.Detail()
	}
	return &failure{code, text}
}

// badArgs returns a usage error.
func badArgs(format string, args ...any) error {
	return prefixedError(exitError, fmt.Errorf(format, args...))
}

var (
	errNoKey   = badArgs("key required")
	errNoValue = badArgs("value required")
)

// report prints err and returns it with an exit code for main.
func report(cmd *cobra.Command, err error) error {
	f := (*failure)(nil)
	if !errors.As(err, &f) {
		f = &failure{exitError, err.Error()}
	}
	if f.text != "" {
		fmt.Fprintln(cmd.ErrOrStderr(), redact.AgeKeys(enroll.HideTokens(f.text)))
	}
	return f
}
