package server

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/node/etcddata"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// Import returns the `muster import` command.
func Import() *cobra.Command {
	cfg := server.Default()
	cmd := &cobra.Command{
		Use:   "import ETCD-DATA-DIR --data-dir DIR",
		Short: "Import the data directory of a stopped etcd member (versions 3.4 to 3.7)",
		Long: `Import the data directory of a stopped etcd member (versions 3.4 to 3.7), including keys with their
history, leases, users and roles. The revision is preserved, and etcd's directory is not modified. The keys,
users and roles of etcd's v2 API are not imported; the command warns if it finds any.

For a cluster, import the member with the highest revision, which may not be the one that stopped
last. To find it, import each member into a scratch directory and compare the printed revisions. The
others join the new cluster with empty directories (muster server --join). To return to etcd, run
'muster ctl snapshot save' and then 'etcdutl snapshot restore' (etcdctl for etcd 3.4).`,
		Example: `  systemctl stop etcd
  muster import /var/lib/etcd --data-dir /var/lib/muster/data
  chown -R muster:muster /var/lib/muster/data
  systemctl start muster`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			nc, err := cfg.Founding()
			if err != nil {
				return err
			}
			nc.Machine.Settings.Quota = cfg.QuotaBackendBytes
			report, err := etcddata.Import(cmd.Context(), nc, args[0])
			if err != nil {
				return err
			}
			err = printImport(cmd.OutOrStdout(), nc.Dir, report)
			warnOfOmissions(cmd.ErrOrStderr(), report)
			fmt.Fprintln(cmd.ErrOrStderr(), server.StartNote(nc.Dir))
			return err
		},
	}
	cfg.AddFoundingFlags(cmd.Flags())
	cmd.Flags().Int64Var(&cfg.QuotaBackendBytes, "quota-backend-bytes", 0, "maximum size of the data in bytes, including old revisions; writes are rejected above this size (0: 2 GiB)")
	return cmd
}

func printImport(w io.Writer, dir string, r etcddata.Report) error {
	_, err := fmt.Fprintf(w, "Imported into %s: the cluster continues at revision %d\n"+
		"Imported: %s, %s, %s, %s\nNot imported: etcd's member list and settings\n", dir, r.Revision,
		phrase.Count(r.Keys, "key"), phrase.Count(r.Leases, "lease"),
		phrase.Count(r.Users, "user"), phrase.Count(r.Roles, "role"))
	return err
}

func warnOfOmissions(w io.Writer, r etcddata.Report) {
	for _, alarm := range r.Alarms {
		fmt.Fprintf(w, "Warning: etcd's %s alarm is not imported. Check its cause before you use the data.\n", alarm)
	}

	v2 := r.V2
	if v2.Err != nil {
		fmt.Fprintf(w, "Warning: v2 keys are not imported, and etcd may have more than were found: %v\n", v2.Err)
	}
	if v2.Keys > 0 {
		fmt.Fprintf(w, "Warning: %s left behind, in %s\n", phrase.Count(v2.Keys, "v2 key"), listKeys(v2.Top))
		if len(v2.Hidden) > 0 {
			fmt.Fprintf(w, "  Hidden from etcd's listings: %s\n", listKeys(v2.Hidden))
		}
		fmt.Fprintln(w, `  Copy the keys before their programs start; see "Migrate from etcd" in the manual.`)
	}
	if v2.Users+v2.Roles > 0 {
		fmt.Fprintf(w, "Warning: %s and %s left behind. Only v3's authentication protects the v2 API now.\n",
			phrase.Count(v2.Users, "v2 user"), phrase.Count(v2.Roles, "v2 role"))
	}
}

func listKeys(keys []string) string {
	const limit = 50
	if len(keys) > limit {
		return fmt.Sprintf("%s and %d more", listKeys(keys[:limit]), len(keys)-limit)
	}
	return termescape.Text(strings.Join(keys, ", "))
}
