package ctl

import (
	"context"
	"errors"
	"io"
	"testing"

	"github.com/spf13/cobra"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestMain(m *testing.M) {
	program.HideProfiles()
	program.UndoNohup()
	slot.LiftLimit()
	goleak.VerifyTestMain(m)
}

// execute runs the command as main does and returns its exit code.
func execute(ctx context.Context, args []string, in io.Reader, out, errOut io.Writer) int {
	return executeCommand(ctx, Etcdctl(), args, in, out, errOut)
}

func executeCommand(ctx context.Context, cmd *cobra.Command, args []string, in io.Reader, out, errOut io.Writer) int {
	config.Flags(cmd)
	cmd.SetArgs(args)
	cmd.SetIn(in)
	cmd.SetOut(out)
	cmd.SetErr(errOut)
	err := cmd.ExecuteContext(ctx)
	var coded interface{ ExitCode() int }
	switch {
	case err == nil:
		return 0
	case errors.As(err, &coded):
		return coded.ExitCode()
	}
	return -1 // the command returned an error without reporting it
}
