package server

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/node/etcddata"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// Import returns the `muster import` command.
func Import() *cobra.Command {
	cfg := server.Default()
	var opts etcddata.Options
	cmd := &cobra.Command{
		Use:   "import ETCD-DATA-DIR --data-dir DIR",
		Short: "Import the data directory of a stopped etcd member (versions 3.4 to 3.7)",
		Long: `Import the data directory of a stopped etcd member (versions 3.4 to 3.7), including keys with their
history, leases, users and roles. Revisions are preserved, and etcd's directory is not modified.

The keys and directories of etcd's v2 API are imported too, with their TTLs and order, but not its
users and roles. Both APIs then share one key space and v3's authentication. The import therefore fails,
and writes nothing, if v2 and v3 keys share a top-level folder, or if only v2 authentication is enabled.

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
			report, err := etcddata.Import(cmd.Context(), nc, args[0], opts)
			if errors.Is(err, etcddata.ErrV2) {
				return fmt.Errorf("%w; or add --skip-v2 to leave all v2 data behind", err)
			}
			if err != nil {
				return err
			}
			err = printImport(cmd.OutOrStdout(), nc.Dir, report, opts)
			warnOfOmissions(cmd.ErrOrStderr(), report, opts)
			fmt.Fprintln(cmd.ErrOrStderr(), server.StartNote(nc.Dir))
			return err
		},
	}
	cfg.AddFoundingFlags(cmd.Flags())
	cmd.Flags().Int64Var(&cfg.QuotaBackendBytes, "quota-backend-bytes", 0, "maximum size of the data in bytes, including old revisions; writes are rejected above this size (0: 2 GiB)")
	cmd.Flags().BoolVar(&opts.SkipV2, "skip-v2", false, "leave the data of etcd's v2 API behind")
	return cmd
}

func printImport(w io.Writer, dir string, r etcddata.Report, opts etcddata.Options) error {
	v2 := ""
	if r.V2.Keys > 0 && !opts.SkipV2 {
		v2 = ", " + phrase.Count(r.V2.Keys, "v2 key")
	}
	_, err := fmt.Fprintf(w, "Imported into %s: the cluster continues at revision %d\n"+
		"Imported: %s, %s, %s, %s%s\nNot imported: etcd's member list and settings\n", dir, r.Revision,
		phrase.Count(r.Keys, "key"), phrase.Count(r.Leases, "lease"),
		phrase.Count(r.Users, "user"), phrase.Count(r.Roles, "role"), v2)
	return err
}

func warnOfOmissions(w io.Writer, r etcddata.Report, opts etcddata.Options) {
	for _, alarm := range r.Alarms {
		fmt.Fprintf(w, "Warning: etcd's %s alarm is not imported. Check its cause before you use the data.\n", alarm)
	}

	v2 := r.V2
	if v2.Err != nil {
		fmt.Fprintf(w, "Warning: v2 keys are not imported, and etcd may have more than were found: %v\n", v2.Err)
	}
	if v2.Keys > 0 && opts.SkipV2 {
		fmt.Fprintf(w, "Warning: %s left behind.\n", phrase.Count(v2.Keys, "v2 key"))
	}
	if v2.Keys > 0 && !opts.SkipV2 && r.AuthEnabled {
		fmt.Fprintln(w, "Warning: authentication now covers the v2 keys too. Give their programs a user and a role.")
	}
	if len(v2.EmptyShared) > 0 {
		fmt.Fprintf(w, "Warning: v2 directories without keys left behind, because v3 uses their names: %s\n",
			etcddata.ListKeys(v2.EmptyShared))
	}
	if v2.Users+v2.Roles > 0 {
		fmt.Fprintf(w, "Warning: %s and %s left behind. Only v3's authentication protects the v2 API now.\n",
			phrase.Count(v2.Users, "v2 user"), phrase.Count(v2.Roles, "v2 role"))
	}
}
