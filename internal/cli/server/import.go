package server

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/node/etcddata"
	"github.com/musterhq/muster/core/server"
)

// Import is "muster import".
func Import() *cobra.Command {
	cfg := server.Default()
	cmd := &cobra.Command{
		Use:   "import ETCD-DATA-DIR --data-dir DIR",
		Short: "Take over the data directory of a stopped etcd, 3.5 to 3.7",
		Long: `Take over the data directory of a stopped etcd, 3.5 to 3.7: keys with their history, leases, users and roles. The revision goes
on where it was. etcd's directory stays as it is. Of a cluster, import the member that was stopped last; the others join the
new cluster with empty directories (muster server --join). The way back is a snapshot: muster ctl snapshot save, then
etcdutl snapshot restore.`,
		Example: `  systemctl stop etcd
  muster import /var/lib/etcd --data-dir /var/lib/muster
  muster server --data-dir /var/lib/muster`,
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
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "Imported into %s: the cluster goes on at revision %d\n", nc.Dir, rev)
			return err
		},
	}
	cfg.AddFoundingFlags(cmd.Flags())
	cmd.Flags().Int64Var(&cfg.QuotaBackendBytes, "quota-backend-bytes", 0, "how much data, history included, before writes are refused (0: 2 GiB)")
	return cmd
}
