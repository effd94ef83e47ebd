// Package link implements `muster link`. It runs one discovery/link replicator for the registry and
// one for each key prefix in the flags.
package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/agent"
	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/discovery/link"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/sdk"
)

// options holds the command's flags.
type options struct {
	local, from                      side
	dataDir, linkName, metricsListen string
	fromTLS                          string
	keys                             []string
	keysOnly                         bool
	maxBytes                         string
	shared                           link.Config // settings shared by all replicators
}

// Command returns the `muster link` command.
func Command() *cobra.Command {
	o := options{
		local: side{
			name: "local", endpointsFlag: "--endpoints", tokenFlag: "--enroll-file", use: certmetric.Client, caUse: certmetric.CA,
			access: connect.Access{Said: "--cacert, --cert and --key"},
		},
		from: side{
			name: "source", endpointsFlag: "--from", tokenFlag: "--from-enroll-file", use: certmetric.Source, caUse: certmetric.SourceCA,
			access: connect.Access{Said: "--from-tls, --from-cacert, --from-cert and --from-key"},
		},
	}
	logs := config.DefaultLog()
	cmd := &cobra.Command{
		Use:   "link DC",
		Short: "Replicate another data centre's services or keys into this cluster",
		Long: `Replicate another data centre's service registry into this cluster. Its services can then be looked up in DNS, for example as
web.svc.DC.dc.muster.internal, and over HTTP with ?dc=DC. Lookups use the local replica. 'muster ctl service set --failover' sets up failover.

Create a token in each cluster with 'muster ctl token create --for link'. The first start trades the tokens for two identities, whose
certificates renew themselves. For clusters without tokens, name this cluster with 'muster ctl dc name', and run 'muster ctl dc admit' in the other one.

Run the link on two hosts: one replicates and the other is a standby. 'muster ctl dc list' shows the replica's state, and
'muster ctl dc forget' ends the link. Every flag but --accept-source can also be set as an environment variable, such as MUSTER_LINK_FROM_ENROLL_FILE.`,
		Example: `  muster link eu --enroll-file us.token --from-enroll-file eu.token
  muster link eu --from https://10.2.0.1:2379,https://10.2.0.2:2379 \
    --from-tls link-us/
  muster link eu --from 10.2.0.1:2379 --keys /config/=/eu/config/`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGINT, syscall.SIGTERM)
			defer stop()
			if err := cmp.Or(bindVariables(cmd.Flags(), config.Getenv), config.BindLog(cmd.Flags()), logs.Validate()); err != nil {
				return config.Usage(err)
			}
			if err := config.CheckDaemon(cmd.Flags(), variablePrefix); err != nil {
				return config.Usage(err)
			}
			log, err := logs.Open(cmd.ErrOrStderr(), new(slog.LevelVar))
			if err != nil {
				return err
			}
			o.shared.DC, o.shared.Logger = args[0], log
			return o.run(ctx)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.local.access.Endpoints, "endpoints", nil, "member addresses of the local cluster (default: those of the enrolled cluster, otherwise 127.0.0.1:2379)")
	o.local.access.AddFlags(f)
	f.StringSliceVar(&o.from.access.Endpoints, "from", nil, "member addresses of the source cluster (default: those of the enrolled cluster)")
	f.StringVar(&o.fromTLS, "from-tls", "", "directory with ca.crt, client.crt and client.key for the source cluster, as created by 'muster pki issue client'")
	f.StringVar(&o.from.access.CA, "from-cacert", "", "CA certificates used to verify the source cluster's members")
	f.StringVar(&o.from.access.Cert, "from-cert", "", "client certificate for the source cluster")
	f.StringVar(&o.from.access.Key, "from-key", "", "private key for --from-cert")
	f.StringVar(&o.from.access.User, "from-user", "", "user to log in to the source cluster as: NAME with --from-password-file, or NAME:PASSWORD")
	f.StringVar(&o.from.access.PasswordFile, "from-password-file", "", "file whose first line is the password of --from-user")
	f.StringVar(&o.local.tokenFile, "enroll-file", "", "file with the local cluster's token, created with --writer; needed only for the first start (default: $"+exchange.TokenVariable+")")
	f.StringVar(&o.from.tokenFile, "from-enroll-file", "", "file with the source cluster's token; needed only for the first start (default: $"+fromTokenVariable+")")
	f.StringVar(&o.dataDir, "data-dir", "", "directory for the identities, with a subdirectory for each data centre (default "+systemDataDir+" for root, else ~/.local/state/muster-link)")
	f.StringVar(&o.linkName, "name", "", "name that distinguishes this link's identities from a standby's (default: the host name)")
	f.StringVar(&o.metricsListen, "metrics-listen", "", "address on which to serve /metrics and /livez (default: none)")
	f.StringArrayVar(&o.keys, "keys", nil, "also replicate a key prefix, in the form `FROM=TO`, where FROM is the prefix in the source cluster and TO is an unused local prefix; may be repeated")
	f.BoolVar(&o.keysOnly, "keys-only", false, "replicate only the prefixes in --keys, not the service registry")
	f.BoolVar(&o.shared.Leased, "leased", false, "with --keys, also replicate keys that have a lease; the replicated keys do not expire while the source cluster is unreachable")
	f.BoolVar(&o.shared.AcceptSource, "accept-source", false,
		"replace the held keys with the source's data, and apply postponed deletions; omit this flag on later starts")
	f.IntVar(&o.shared.MaxCount, "max-count", link.DefaultMaxCount, "maximum number of service instances, or of keys per prefix, to replicate")
	f.StringVar(&o.maxBytes, "max-bytes", fmt.Sprintf("%dMiB", link.DefaultMaxBytes>>20), "maximum `size` of the replicated registry or prefix")
	logs.AddFlags(f)
	help.Group(cmd, "Getting started", "enroll-file from-enroll-file endpoints from name data-dir")
	help.Group(cmd, "What to replicate", "keys keys-only leased max-* accept-source")
	help.Group(cmd, "Local credentials without enrollment", "cacert cert key user password-file")
	help.Group(cmd, "Source credentials without enrollment", "from-tls from-*")
	help.Group(cmd, "Logs and metrics", "metrics-listen log-level log-* enable-log-rotation")
	return cmd
}

// run validates the options, enrolls if necessary, and replicates.
func (o *options) run(ctx context.Context) error {
	copies, err := o.linkConfigs()
	if err != nil {
		return config.Usage(err)
	}
	start := func(ctx context.Context) error { return o.start(ctx, copies) }
	return daemonid.StopOnForeignToken(ctx, start, o.local.stored, o.from.stored)
}

func (o *options) start(ctx context.Context, copies []link.Config) error {
	log, certificates := o.shared.Logger, new(certmetric.Collector)
	if o.metricsListen != "" {
		stop, err := agent.ServeMetrics(ctx, o.metricsListen, log, certificates)
		if err != nil {
			return err
		}
		defer func() { _ = stop() }() // it can fail only to close a connection
	}
	ready := systemd.Waiting(ctx, log, "waiting for the clusters")
	sides := []*side{&o.local, &o.from}
	if s := o.from.stored; s != nil && s.Profile != nil {
		slices.Reverse(sides) // a foreign token must be refused before the other token is spent
	}
	for _, s := range sides {
		err := s.open(ctx, o.linkName, o.shared.DC, certificates, log)
		if ctx.Err() != nil {
			return nil //nolint:nilerr // a signal ended the wait for the cluster
		} else if err != nil {
			return err
		}
	}
	source, err := o.from.config()
	if err != nil {
		return err
	}
	for i := range copies {
		copies[i].Source, copies[i].Expiry = source, func() time.Time { return firstExpiry(certificates) }
	}
	return o.replicate(ctx, copies, ready)
}

// firstExpiry returns when the first certificate expires, or the zero time if there is none.
func firstExpiry(c *certmetric.Collector) (first time.Time) {
	for _, v := range c.Validities() {
		if first.IsZero() || v.NotAfter.Before(first) {
			first = v.NotAfter
		}
	}
	return first
}

// replicate runs all replicators until ctx is done or one of them stops. It calls ready once it has
// reached the local cluster.
func (o *options) replicate(ctx context.Context, copies []link.Config, ready func()) error {
	own, err := o.local.config()
	if err != nil {
		return err
	}
	own.Logger = o.shared.Logger
	client, err := openLocal(ctx, own)
	if err != nil {
		return err
	}
	defer client.Close()
	log := o.shared.Logger
	ready()
	defer systemd.Notify(log, systemd.Stopping)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	conn := client.Conn().(binding.Conn)
	wg.Go(func() { conn.Binding().Monitor(ctx, conn) })
	if id := o.from.identity; id != nil {
		// A standby does not otherwise connect to the source, but must learn of a CA rotation.
		source, err := sdk.Open(ctx, copies[0].Source)
		if err != nil {
			return err
		}
		defer source.Close()
		wg.Go(func() { id.Run(ctx, profile.Poll(source.Conn()), source) })
	}
	if id := o.local.identity; id != nil {
		wg.Go(func() { id.Run(ctx, profile.Poll(client.Conn()), client) })
		// link.Run fails if it starts with a revoked identity, so let a new token take effect first.
		select {
		case <-id.Checked():
		case <-ctx.Done():
		}
	}
	errs := make([]error, len(copies))
	for i, cfg := range copies {
		cfg.LocalName, cfg.SourceName = o.local.enrolledName(), o.from.enrolledName()
		faults := cfg.Warnings
		cfg.Client, cfg.Warnings = client, func() []string { return append(faults(), mismatchWarnings(conn)...) }
		wg.Go(func() {
			defer cancel()
			errs[i] = link.Run(ctx, cfg)
		})
	}
	wg.Wait()
	if err = cmp.Or(errs...); errors.Is(err, link.ErrForgotten) {
		log.Info("the data centre was removed with 'dc forget'; stopping the link", "dc", o.shared.DC)
		return nil
	}
	if id := o.local.identity; id != nil && errors.Is(err, sdk.ErrUnauthenticated) && id.Problem() != nil {
		return fmt.Errorf("the local cluster refuses the link: %w", id.Problem())
	}
	return err
}

// openLocal opens a client for the local cluster. The client accepts responses only from the first
// cluster that it reaches, and does not switch to another even after a long outage.
func openLocal(ctx context.Context, cfg sdk.Config) (*sdk.Client, error) {
	cfg.Internal.Binding = binding.New(binding.Config{Policy: binding.Strict, Logger: cfg.Logger})
	return sdk.Open(ctx, cfg)
}

// mismatchWarnings returns a warning for each endpoint in --endpoints that belongs to another
// cluster.
func mismatchWarnings(conn binding.Conn) (lines []string) {
	for _, endpoint := range slices.Sorted(maps.Keys(conn.Binding().Status(conn).Strangers)) {
		lines = append(lines, fmt.Sprintf("ignoring endpoint %s, which belongs to another cluster; check --endpoints", endpoint))
	}
	return lines
}

// linkConfigs validates the flags and returns the configuration of each replicator.
func (o *options) linkConfigs() (copies []link.Config, err error) {
	cfg := o.shared
	if cfg.MaxBytes, err = parse.Size(o.maxBytes); err != nil {
		return nil, fmt.Errorf("--max-bytes: %w", err)
	}
	switch {
	case cfg.MaxCount < 1 || cfg.MaxBytes < 1:
		return nil, errors.New("--max-count and --max-bytes must be positive")
	case len(o.keys) == 0 && (o.keysOnly || cfg.Leased):
		return nil, errors.New("--keys-only and --leased need --keys, such as --keys /config/=/eu/config/")
	}
	if err := o.loadSides(); err != nil {
		return nil, err
	}
	if cfg.Source, err = o.from.config(); err != nil {
		return nil, err
	}
	local, err := o.local.config()
	if err == nil {
		err = local.Validate()
	}
	if err != nil {
		return nil, err
	}
	cfg.Warnings = func() []string { return append(o.local.problems(), o.from.problems()...) }
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if !o.keysOnly {
		copies = append(copies, cfg)
	}
	for _, pair := range o.keys {
		if cfg.From, cfg.To, _ = strings.Cut(pair, "="); cfg.From == "" || cfg.To == "" || strings.Contains(cfg.To, "=") {
			return nil, fmt.Errorf("invalid --keys %q: use the form FROM=TO, such as /config/=/eu/config/, and repeat the flag for each prefix", pair)
		}
		if err := cfg.Validate(); err != nil {
			return nil, fmt.Errorf("--keys: %w", err)
		}
		copies = append(copies, cfg)
	}
	return copies, nil
}
