package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/process/config"
)

func main() {
	if err := rootCommand().Execute(); err != nil {
		fmt.Fprintln(os.Stderr, "musterlab:", err)
		os.Exit(exitCode(err))
	}
}

func rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:               "musterlab",
		Short:             "Measure Muster on servers that this program starts, and compare it with other systems",
		SilenceUsage:      true,
		SilenceErrors:     true,
		CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
	}
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return config.Usage(err) })
	root.AddCommand(compareCommand(), compareDNSCommand(), compareDiscoveryCommand(), compareBlockingCommand(),
		compareFailoverCommand(), recipesCommand(), soakCommand())
	return root
}

// exitCode returns 2 for a usage error, and 1 for any other.
func exitCode(err error) int {
	var coded interface{ ExitCode() int }
	if errors.As(err, &coded) {
		return coded.ExitCode()
	}
	return 1
}

func usagef(format string, args ...any) error { return config.Usage(fmt.Errorf(format, args...)) }

func addMusterFlag(f *pflag.FlagSet, path *string) {
	f.StringVar(path, "muster", "bin/muster", "path of the muster binary")
}

// checkMuster returns a usage error unless the value of --muster names a program.
func checkMuster(path string) error {
	if _, err := exec.LookPath(path); err != nil {
		return usagef("--muster: %w: pass the path of a muster binary, or run make build", err)
	}
	return nil
}
