//go:build unix

package cli

import (
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/app/cli/registrar"
)

func registrarCommand() *cobra.Command { return registrar.Command() }
