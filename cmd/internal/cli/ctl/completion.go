package ctl

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/help"
)

func completionCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "completion bash|zsh|fish|powershell",
		Short: "Print a shell completion script",
		Long: `Print a script that makes a shell complete commands and flags. It also completes the names of
services, hosts, keys and folders, which it reads from the cluster with the profile or the flags on
the command line. It never asks for a password, and offers nothing if the cluster does not answer
within two seconds.`,
		Example: `  source <(muster ctl completion bash)
  muster ctl completion zsh > "${fpath[1]}/_muster"
  muster ctl completion fish | source`,
		DisableFlagsInUseLine: true,
		ValidArgs:             []string{"bash", "zsh", "fish", "powershell"},
		RunE: g.runWithArgs(1, "completion needs one argument: bash, zsh, fish or powershell", func(ctx context.Context, v *invocation, args []string) error {
			root := v.cmd.Root()
			switch args[0] {
			case "bash":
				return root.GenBashCompletionV2(v.out, true)
			case "zsh":
				return root.GenZshCompletion(v.out)
			case "fish":
				return root.GenFishCompletion(v.out, true)
			case "powershell":
				return root.GenPowerShellCompletionWithDesc(v.out)
			}
			return badArgs("unsupported shell %q: use bash, zsh, fish or powershell", args[0])
		}),
	}
}

func optionsCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "options",
		Short:   "List the global flags",
		Example: `  muster ctl options`,
		Args:    noArgs(g),
		RunE: g.run(func(ctx context.Context, v *invocation, _ []string) error {
			_, err := fmt.Fprintln(v.out, "The following options can be passed to any command:")
			help.WriteFlags(v.out, v.cmd.Parent())
			return err
		}),
	}
}
