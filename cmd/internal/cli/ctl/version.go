package ctl

import (
	"context"
	"fmt"
	"runtime/debug"

	"github.com/spf13/cobra"
)

// The version of etcdctl that this package is compatible with.
const etcdVersion, apiVersion = "3.7.3", "3.7"

func versionCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Long:  `Print the compatible etcdctl version and the Muster version.`,
		Example: `  muster ctl version
  muster ctl version -w json`,
		Args: noArgs(g),
		RunE: g.run(func(ctx context.Context, v *invocation, _ []string) error {
			own := "unknown"
			if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
				own = info.Main.Version
			}
			name := "etcdctl"
			if v.cmd.Root().Name() == "etcdutl" {
				name = "etcdutl"
			}
			text := fmt.Sprintf("%s version: %s\nAPI version: %s\nmuster version: %s\n", name, etcdVersion, apiVersion, own)
			return v.printText(text, map[string]string{"etcd_version": etcdVersion, "api_version": apiVersion, "version": own})
		}),
	}
}
