package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/agent"
	"github.com/musterhq/muster/cmd/internal/backup"
	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/systemd"
)

// runVariablePrefix starts the variables for the runner's flags. With the prefix MUSTER_, a runner
// would pick up the credentials and the data directory of an agent or a member on its host.
const runVariablePrefix = "MUSTER_BACKUP_"

// runOptions holds the flags of `muster backup run`.
type runOptions struct {
	backup.Config
	to, metricsListen string
	storage           blob.Options
	cluster           clusterAccess
}

func runCommand() *cobra.Command {
	var o runOptions
	logs := config.DefaultLog()
	cmd := &cobra.Command{
		Use:   "run --to DIR|s3://BUCKET/PREFIX (--recipient AGE-KEY | --unencrypted)",
		Short: "Copy the cluster's changes to an archive as they happen",
		Long: `Copy the cluster's log to an archive every few seconds, and its whole state once a day. An idle
cluster uploads nothing. With --identity or --unencrypted, the backup process also verifies the
archive after its first full snapshot and then daily; otherwise run 'muster backup verify' where the
private key is.

The backup process needs the role muster-backup. Enroll it with a token from 'muster ctl token
create --for backup', or see 'muster backup create-role'. Without credentials, it uses the profile
of 'muster ctl'.

Run it on two hosts with the same --to: one works, and the other takes over if the first stops or
fails. Every flag can also be set as an environment variable, such as MUSTER_BACKUP_TO. S3 keys come
from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or from the AWS credentials file.`,
		Example: `  age-keygen -o backup.key
  muster backup run --to s3://backups/prod \
    --recipient "$(age-keygen -y backup.key)" --enroll-file token
  muster backup run --to /mnt/backups/muster --unencrypted \
    --endpoints 10.0.0.1:2379,10.0.0.2:2379`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGINT, syscall.SIGTERM)
			defer stop()
			context.AfterFunc(ctx, stop) // a second signal does not wait for the last upload
			if err := cmp.Or(bindRunVariables(cmd.Flags(), config.Getenv), config.BindLog(cmd.Flags()), logs.Validate()); err != nil {
				return config.Usage(err)
			}
			if err := config.CheckDaemon(cmd.Flags(), runVariablePrefix); err != nil {
				return config.Usage(err)
			}
			if err := o.validate(); err != nil {
				return config.Usage(err)
			}
			if o.Logger, err = logs.Open(cmd.ErrOrStderr(), new(slog.LevelVar)); err != nil {
				return err
			}
			return daemonid.StopOnForeignToken(ctx, o.run, o.cluster.stored)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.to, "to", "", "`destination` of the archive: a directory or s3://BUCKET/PREFIX")
	f.StringSliceVar(&o.Recipients, "recipient", nil, "age public `key` to encrypt for; may be repeated")
	f.BoolVar(&o.Unencrypted, "unencrypted", false, "store all keys, values and password hashes as plaintext")
	f.StringSliceVar(&o.Keys.IdentityFiles, "identity", nil,
		"`file` with the age private key, with which the backup process verifies the archive; may be repeated")
	f.DurationVar(&o.Retain, "retain", backup.DefaultRetain, "how far back the archive can be restored; 0 keeps everything")
	f.DurationVar(&o.Interval, "interval", backup.DefaultInterval, "how long a change may wait for its upload")
	f.DurationVar(&o.LateAfter, "late-after", backupstatus.DefaultLateAfter,
		"how long the backup process may be stopped or failing before the cluster reports a problem")
	f.DurationVar(&o.VerifyWithin, "verify-within", backupstatus.DefaultVerifyWithin, "age of the last verification at which the cluster reports a problem; 0 for no limit")
	f.StringVar(&o.metricsListen, "metrics-listen", "", "address on which to serve /metrics and /livez (default: none)")
	o.storage.AddFlags(f)
	o.cluster.addFlags(f)
	logs.AddFlags(f)
	help.Group(cmd, "Getting started", "to recipient unencrypted identity enroll-file")
	help.Group(cmd, "Schedule", "interval retain late-after verify-within")
	help.Group(cmd, "S3", "s3-*")
	help.Group(cmd, "Cluster", "endpoints profile name data-dir cacert cert key user password-file")
	help.Group(cmd, "Logs and metrics", "metrics-listen log-level log-* enable-log-rotation")
	return cmd
}

// bindRunVariables sets the flags that were not given from their environment variables.
func bindRunVariables(f *pflag.FlagSet, getenv func(string) string) error {
	return connect.BindDaemonFlags(f, config.Prefixed(getenv, runVariablePrefix), credentialFlags)
}

// validate completes and checks the options, without contacting the storage.
func (o *runOptions) validate() (err error) {
	if o.to == "" {
		return errors.New("--to is required: specify a directory or s3://BUCKET/PREFIX")
	}
	if o.Keys, err = o.Keys.Load(); err != nil {
		return fmt.Errorf("--identity: %w", err)
	}
	if err := o.Validate(); err != nil {
		return err
	}
	if o.Store, err = blob.Open(o.to, o.storage); err != nil {
		return fmt.Errorf("--to: %w", err)
	}
	if err := o.cluster.load(); err != nil {
		return err
	}
	o.Host = o.cluster.host
	return nil
}

// run enrolls if necessary, and backs up until ctx ends.
func (o *runOptions) run(ctx context.Context) (err error) {
	if o.TempDir, err = o.tempDir(); err != nil {
		return err
	}
	log, registry, certificates := o.Logger, prometheus.NewRegistry(), new(certmetric.Collector)
	registry.MustRegister(certificates)
	if o.metricsListen != "" {
		stop, err := agent.ServeMetrics(ctx, o.metricsListen, log, registry)
		if err != nil {
			return err
		}
		defer func() { _ = stop() }() // it can fail only to close a connection
	}
	o.Cluster, err = o.cluster.open(ctx, certificates, log)
	if ctx.Err() != nil {
		return nil //nolint:nilerr // a signal ended the wait for the cluster
	} else if err != nil {
		return err
	}
	o.Metrics, o.Connected = registry, o.cluster.keepValid
	o.Ready = func() { systemd.Notify(log, systemd.Ready) }
	defer context.AfterFunc(ctx, func() { systemd.Notify(log, systemd.Stopping) })()
	if err = backup.Run(ctx, o.Config); errors.Is(err, backup.ErrForeignArchive) {
		return systemd.Final(err)
	}
	return err
}

// tempDir returns a writable directory for a base in transit. It prefers the data directory,
// because the system's temporary directory is often in memory.
func (o *runOptions) tempDir() (string, error) {
	dir := os.TempDir()
	if o.cluster.dataDir != "" || o.cluster.stored != nil {
		dir = filepath.Join(o.cluster.directory(), "tmp")
	}
	var probe *os.File
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		probe, err = os.CreateTemp(dir, "muster-probe-")
	}
	if err != nil {
		return "", fmt.Errorf("cannot write temporary files: %w: set --data-dir to a writable directory", err)
	}
	return dir, errors.Join(probe.Close(), os.Remove(probe.Name()))
}
