package ctl

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// The exit code must be 1, not 2. Code 2 means a failure to connect, so it would wrongly suggest
// that the command never ran.
func TestLockLostToLoginFailureExitsWith1(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := sdk.NewSession(t.Context(), membertest.Open(t).Client(t))
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close(t.Context())
		held, end := context.WithCancelCause(t.Context())
		end(auth.ErrFailed)
		cmd := &cobra.Command{}
		cmd.SetErr(io.Discard)
		got, _ := errors.AsType[reported](report(cmd, &globals{}, holdEnded(held, s, "")))
		if got.code != exitError {
			t.Errorf("got exit code %d, want %d", got.code, exitError)
		}
	})
}
