package ctl

import (
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/server"
)

func snapshotRestoreCommand(g *globals) *cobra.Command {
	var (
		cfg                 = server.Default()
		bump                uint64
		compacted, skipHash bool
	)
	cmd := &cobra.Command{
		Use:   "restore <filename> --data-dir DIR",
		Short: "Create a data directory for a new cluster from a snapshot file",
		Long: `Create a data directory for a member of a new cluster from a Muster or etcd snapshot. Run the
command once per member, with the same file and options except for --name,
--initial-advertise-peer-urls and --data-dir. Then start each member with the --name,
--initial-cluster and --initial-advertise-peer-urls that it was restored with. The defaults are
those of muster server: a single member at the default peer URL. A member of a cluster that uses
enrollment needs an https peer URL and 'muster pki import', and then starts with its usual command.

Members restored from different data reject each other. If a restore is interrupted, the member does
not start; restore into the same directory again.

By default, the new cluster starts at a higher revision, computed from the current time, and earlier
revisions are marked as compacted. Revisions and fencing tokens therefore keep increasing, even if the file
is restored twice. --bump-revision adds a fixed amount instead; 0 keeps the revision and the key history.`,
		Example: `  muster ctl snapshot restore backup.db --data-dir m1

  # three members: run this on each machine, with that member's name and peer URL
  muster ctl snapshot restore backup.db --data-dir m1 --name m1 --initial-advertise-peer-urls http://a:2380 \
    --initial-cluster m1=http://a:2380,m2=http://b:2380,m3=http://c:2380`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("snapshot restore requires exactly one argument")
			}
			if bump == 0 && !v.cmd.Flags().Changed("mark-compacted") {
				compacted = false
			}
			if (bump > 0) != compacted {
				return badArgs("--mark-compacted required if --bump-revision > 0, and disallowed otherwise")
			}
			if bump > math.MaxInt64/2 {
				return badArgs("--bump-revision %d is too large", bump)
			}
			if cfg.DataDir == "" && strings.HasPrefix(v.cmd.Root().Name(), "etcd") {
				// Use the same default data directory as a member whose binary is named etcd.
				cfg.DataDir = cfg.Name + ".etcd"
			}
			nc, err := cfg.Founding()
			if err != nil {
				return wrapFailure(exitArgs, "", err)
			}
			nc.Machine.Settings.Quota = cfg.QuotaBackendBytes
			opts, bound := restore.Options{AdvanceRevision: true, SkipHashCheck: skipHash}, " or higher"
			if v.cmd.Flags().Changed("bump-revision") || bump != machine.FallbackBump {
				opts, bound = restore.Options{BumpRevision: int64(bump), MarkCompacted: compacted, SkipHashCheck: skipHash}, ""
			}
			hasCAs := false
			opts.Advise = func(text string) {
				hasCAs = true
				v.advise(text)
				if !keyring.Exists(keyring.Dir(nc.Dir)) {
					v.notef("A snapshot holds no CA keys. Before you start the member, import the file from 'pki export':\n  muster pki import FILE --data-dir %s\nWithout that file, see 'muster pki reset'.\n", nc.Dir)
				}
			}
			rev, err := restore.Snapshot(ctx, nc, args[0], opts)
			if err == nil && hasCAs {
				err = cfg.SaveRestored()
			}
			if err != nil {
				return err
			}
			_, err = fmt.Fprintf(v.out, "Restored into %s: the cluster begins at revision %d%s\n", nc.Dir, rev, bound)
			return err
		}),
	}
	f := cmd.Flags()
	cfg.AddFoundingFlags(f)
	f.Uint64Var(&bump, "bump-revision", machine.FallbackBump, "amount to add to the snapshot's revision; without this flag, the starting revision is computed from the current time (the default amount is added only if the system clock is wrong)")
	f.BoolVar(&compacted, "mark-compacted", true, "mark all revisions before the new starting revision as compacted")
	f.BoolVar(&skipHash, "skip-hash-check", false, "accept a file whose checksum is wrong or missing, such as one copied from a data directory")
	f.Int64Var(&cfg.QuotaBackendBytes, "quota-backend-bytes", 0, "maximum size of the data in bytes, including old revisions (0: the snapshot's quota, or 2 GiB for an etcd snapshot)")
	return cmd
}

// advise prints what the operator must check after a restore.
func (v *invocation) advise(text string) { fmt.Fprint(v.err, text) }
