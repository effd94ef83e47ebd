//go:build unix

package cli

import (
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/registrar"
)

func registrarCommand() *cobra.Command { return registrar.Command() }
