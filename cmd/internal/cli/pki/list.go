package pki

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/columns"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/process/config"
)

func (o *options) listCommand() *cobra.Command {
	var format string
	var cmd *cobra.Command
	const short = "List the certificates that 'muster pki issue' created, including replaced ones"
	cmd = o.command("list", short, 0, cobra.NoArgs, func(out io.Writer, _ []string) error {
		if format != "table" && format != "simple" && format != "json" {
			return config.Usage(fmt.Errorf("unknown output format %q: set -w to table or json", format))
		}
		inv, err := o.readInventory()
		if err != nil {
			return err
		}
		if format == "json" {
			return json.NewEncoder(out).Encode(map[string][]entry{"certificates": append([]entry{}, inv.entries...)})
		}
		if !cmd.Flags().Changed("write-out") && terminal.Interactive(out) {
			return o.printColumns(out, inv.entries)
		}
		w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w, "NAME\tUSE\tSERIAL\tISSUED\tEXPIRES\tSTATE\tFILE")
		for _, e := range inv.entries {
			termescape.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n",
				e.Name, e.Use, e.Serial, e.Issued.Format(time.DateOnly), e.Expires.Format(time.DateOnly), e.State, cmp.Or(e.File, "-"))
		}
		return w.Flush()
	})
	cmd.Example = "  muster pki list\n  muster pki list -w json"
	cmd.Flags().StringVarP(&format, "write-out", "w", "table", "output format: table or json")
	return cmd
}

func (o *options) printColumns(out io.Writer, entries []entry) error {
	if len(entries) == 0 {
		fmt.Fprintln(o.notes, "No certificates. Create one with 'muster pki issue'.")
	}
	t := columns.Table{
		Headings: []string{"name", "use", "state", "issued", "expires", "serial", "file"},
		Kinds:    map[string]columns.Kind{"state": columns.Status, "file": columns.Wrapped},
	}
	for _, e := range entries {
		t.Rows = append(t.Rows, []string{
			e.Name, e.Use, e.State, e.Issued.Format(time.DateOnly), e.Expires.Format(time.DateOnly), e.Serial, e.File,
		})
	}
	return t.Write(out, columns.StyleOf(out))
}
