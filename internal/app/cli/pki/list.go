package pki

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/process/config"
)

func (o *options) listCommand() *cobra.Command {
	var format string
	cmd := o.command("list", "List the certificates that 'muster pki issue' created, including replaced ones", 0, cobra.NoArgs, func(out io.Writer, _ []string) error {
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
