package config

import (
	"errors"
	"io"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/termescape"
)

// Format is the value of --write-out for a command that prints text or JSON.
type Format string

// AddFlag defines --write-out on cmd.
func (f *Format) AddFlag(cmd *cobra.Command) {
	*f = "simple"
	cmd.Flags().VarP(f, "write-out", "w", "output format: simple or json")
}

func (f *Format) String() string { return string(*f) }
func (*Format) Type() string     { return "string" }

// Set implements [pflag.Value].
func (f *Format) Set(s string) error {
	if s != "simple" && s != "json" {
		return errors.New("must be simple or json")
	}
	*f = Format(s)
	return nil
}

// Print writes v as JSON, or calls table to write tab-separated columns.
func (f *Format) Print(w io.Writer, v any, table func(io.Writer)) error {
	if *f == "json" {
		return termescape.WriteJSON(w, v)
	}
	columns := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	table(columns)
	return columns.Flush()
}
