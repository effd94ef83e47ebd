package server

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/node/etcddata"
	"github.com/musterhq/muster/core/server"
)

// Import returns the `muster import` command.
func Import() *cobra.Command {
	cfg := server.Default()
	cmd := &cobra.Command{
		Use:   "import ETCD-DATA-DIR --data-dir DIR",
		Short: "Import the data directory of a stopped etcd member (versions 3.5 to 3.7)",
		Long: `Import the data directory of a stopped etcd member (versions 3.5 to 3.7), including keys with their history, leases, users and
roles. The revision is preserved, and etcd's directory is not modified. For a cluster, import the member that was stopped last; the
others join the new cluster with empty directories (muster server --join). To return to etcd, run 'muster ctl snapshot save' and
then 'etcdutl snapshot restore'.`,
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
			rev, err := etcddata.Import(cmd.Context(), nc, args[0])
			if err != nil {
				return err
			}
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "Imported into %s: the cluster continues at revision %d\n", nc.Dir, rev)
			return err
		},
	}
	cfg.AddFoundingFlags(cmd.Flags())
	cmd.Flags().Int64Var(&cfg.QuotaBackendBytes, "quota-backend-bytes", 0, "maximum size of the data in bytes, including old revisions; writes are rejected above this size (0: 2 GiB)")
	return cmd
}
