package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/process/config"
)

// registrarCommand returns a stub that fails, because the registrar needs Unix signals and process
// groups.
func registrarCommand() *cobra.Command {
	return &cobra.Command{
		Use:                "registrar",
		Short:              "Register services as a sidecar (not on Windows)",
		DisableFlagParsing: true,
		RunE: func(*cobra.Command, []string) error {
			return config.Usage(errors.New("registrar doesn't run on Windows: register over HTTP (PUT /v1/services/...), or with the SDK's discovery.Announce"))
		},
	}
}
