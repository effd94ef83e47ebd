package ctlv2

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/cli/ctlv2/client"
)

// etcdctl's exit codes.
const (
	exitError      = 1 // wrong arguments, too
	exitConnection = 2
	exitInput      = 3
	exitServer     = 4
	exitUnhealthy  = 5
)

// failure is an error with its exit code and all that is printed of it.
type failure struct {
	code int
	text string
}

func (f *failure) Error() string { return f.text }
func (f *failure) ExitCode() int { return f.code }
func (*failure) Reported() bool  { return true }

// plain is an error that is told in these words alone, which are etcdctl's.
func plain(format string, args ...any) error {
	return &failure{exitError, fmt.Sprintf(format, args...)}
}

// refused is an error in the words of commands on keys, which start with "Error:" and two spaces.
func refused(code int, err error) error {
	text := fmt.Sprintf("Error:  %v", err)
	if nobody := (*client.Unavailable)(nil); errors.As(err, &nobody) {
		text += "\n" + nobody.Detail()
	}
	return &failure{code, text}
}

// badArgs is a mistake in the arguments.
func badArgs(format string, args ...any) error {
	return refused(exitError, fmt.Errorf(format, args...))
}

var (
	errNoKey   = badArgs("key required")
	errNoValue = badArgs("value required")
)

// report writes err for the user. main only takes its exit code.
func report(cmd *cobra.Command, err error) error {
	f := (*failure)(nil)
	if !errors.As(err, &f) {
		f = &failure{exitError, err.Error()}
	}
	if f.text != "" {
		fmt.Fprintln(cmd.ErrOrStderr(), f.text)
	}
	return f
}
