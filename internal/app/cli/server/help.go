package server

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/app/member"
)

// usage prints the server's flags grouped by subject.
func usage(cmd *cobra.Command) error {
	out := cmd.OutOrStderr()
	if _, err := fmt.Fprintf(out, "Usage:\n  %s\n", cmd.UseLine()); err != nil {
		return err
	}
	for _, s := range subjects() {
		below := pflag.NewFlagSet(s.Title, pflag.ContinueOnError)
		below.SortFlags = false
		for _, name := range s.Flags {
			below.AddFlag(cmd.Flags().Lookup(name))
		}
		if _, err := fmt.Fprintf(out, "\n%s:\n%s", s.Title, below.FlagUsages()); err != nil {
			return err
		}
	}
	return nil
}

// subjects returns the sections of the help text. It inserts the flags for services, DNS and the
// console after the core's authentication section.
func subjects() []server.Subject {
	mounted := server.Subject{Title: "Services, DNS and the console"}
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	fs.SortFlags = false
	new(member.Parts).AddFlags(fs)
	fs.VisitAll(func(f *pflag.Flag) { mounted.Flags = append(mounted.Flags, f.Name) })
	all := server.Subjects()
	users := slices.IndexFunc(all, func(s server.Subject) bool { return s.Title == "Authentication" })
	return append(slices.Insert(all, users+1, mounted), server.Subject{Title: "Help", Flags: []string{"help", "version"}})
}
