package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/process/config"
)

// Flags binds a Config to command-line flags. Environment variables and configuration file keys are
// derived from the flag names: for example --data-dir, MUSTER_DATA_DIR and data-dir.
type Flags struct {
	set  *pflag.FlagSet
	cfg  *Config
	file string
}

// AddFlags defines a flag on fs for every setting, with the current values of c as defaults.
func (c *Config) AddFlags(fs *pflag.FlagSet) *Flags {
	f := &Flags{set: fs, cfg: c}
	defaults := machine.DefaultSettings()
	c.AddFoundingFlags(fs)
	c.addListenerFlags(fs)
	c.addTLSFlags(fs)
	c.addJoinFlags(fs)
	c.addManagedFlags(fs)
	c.Founders.addFlags(fs)
	fs.Var(config.Word(&c.InitialClusterState), "initial-cluster-state", "'new' bootstraps a cluster; 'existing' joins a running cluster (at least half of its voting members must be reachable)")
	fs.StringVar(&c.WALDir, "wal-dir", c.WALDir, "separate directory for the write-ahead log; a symbolic link to it is created in the data directory")
	fs.Uint64Var(&c.SnapshotCount, "snapshot-count", c.SnapshotCount, "write a checkpoint after this many log entries; applies only while checkpoints are smaller than 16 MiB (0: decide by log size only)")
	fs.Var(millis(&c.HeartbeatInterval), "heartbeat-interval", "time between the leader's heartbeats, in milliseconds")
	fs.Var(millis(&c.ElectionTimeout), "election-timeout", "time without a leader before an election starts, in milliseconds")
	fs.Int64Var(&c.QuotaBackendBytes, "quota-backend-bytes", c.QuotaBackendBytes,
		"data size in bytes, including history, above which writes are rejected; the leader's value applies to "+
			"the whole cluster (0: keep the current value, initially what fits in memory, up to 2 GiB)")
	fs.UintVar(&c.MaxTxnOps, "max-txn-ops", c.MaxTxnOps, clusterWideUsage("maximum number of operations in a transaction", defaults.MaxTxnOps))
	fs.UintVar(&c.MaxRequestBytes, "max-request-bytes", c.MaxRequestBytes, clusterWideUsage("maximum size of a request in bytes", defaults.MaxRequestBytes))
	fs.UintVar(&c.MaxPendingRequests, "max-pending-requests", c.MaxPendingRequests, "maximum number of writes in progress on this member; further writes fail with \"too many requests\"")
	fs.BoolVar(&c.StrictReconfigCheck, "strict-reconfig-check", c.StrictReconfigCheck, "reject membership changes that could cause a loss of quorum")
	fs.UintVar(&c.MaxLearners, "max-learners", c.MaxLearners, clusterWideUsage("maximum number of learners in the cluster", defaults.MaxLearners))
	fs.Var(config.Word(&c.AutoCompactionMode), "auto-compaction-mode", "unit of --auto-compaction-retention: periodic (time) or revision")
	fs.StringVar(&c.AutoCompactionRetention, "auto-compaction-retention", c.AutoCompactionRetention,
		"how much key history to keep: 'auto' (as much as fits in the quota, in memory and on disk), "+
			"a duration such as 30m, a number of hours, or a number of revisions in revision mode "+
			"(0: keep all; default: the cluster's initial retention)")
	fs.StringVar(&c.InitialAutoCompactionRetention, "initial-auto-compaction-retention",
		c.InitialAutoCompactionRetention,
		"default --auto-compaction-retention to store in a new cluster that is empty or has etcd's data: "+
			"'auto', or 0 for no automatic compaction; ignored if the cluster already exists")
	fs.DurationVar(&c.WatchProgressNotifyInterval, "watch-progress-notify-interval", c.WatchProgressNotifyInterval, "interval between progress notifications to idle watchers that request them")
	fs.DurationVar(&c.WarningUnaryRequestDuration, "warning-unary-request-duration", c.WarningUnaryRequestDuration, "log a warning for requests that take longer than this")
	fs.Var(config.Word(&c.Metrics), "metrics", "level of detail of the metrics: 'basic', or 'extensive' to add per-method latency histograms and all Go runtime metrics")
	fs.StringVar(&c.AuthToken, "auth-token", c.AuthToken, "type of authentication token, identical on all members: 'simple', or 'jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m'")
	fs.UintVar(&c.AuthTokenTTL, "auth-token-ttl", c.AuthTokenTTL, "seconds after which an unused simple token expires")
	fs.IntVar(&c.BcryptCost, "bcrypt-cost", c.BcryptCost, fmt.Sprintf("bcrypt cost of password hashes, %d to %d; each increment doubles the time that a login takes", authn.MinCost, authn.MaxCost))
	fs.BoolVar(&c.EnableGRPCGateway, "enable-grpc-gateway", c.EnableGRPCGateway, "serve the API as JSON over HTTP under /v3/")
	config.LogFlags(fs, &c.LogLevel, &c.LogFormat, &c.LogOutputs, &c.EnableLogRotation, &c.LogRotation)
	fs.DurationVar(&c.HistoryRetention, "history-retention", c.HistoryRetention,
		"how long to keep the events that 'muster ctl history' lists; each kind also has a limit of 32 MiB")
	fs.StringSliceVar(&c.HistoryKeys, "history-keys", c.HistoryKeys,
		"key prefixes whose changes the history also records, without their values")
	fs.BoolVar(&c.EnablePprof, "enable-pprof", c.EnablePprof, "serve Go runtime profiles under /debug/pprof/ on the client port")
	fs.BoolVar(&c.EnableDistributedTracing, "enable-distributed-tracing", c.EnableDistributedTracing, "send traces of client calls, including keys, to an OpenTelemetry collector")
	fs.StringVar(&c.Traces.Collector, "distributed-tracing-address", c.Traces.Collector, "host:port of the trace collector (OTLP over gRPC)")
	fs.StringVar(&c.Traces.Service, "distributed-tracing-service-name", c.Traces.Service, "service name of the cluster in traces")
	fs.StringVar(&c.Traces.Instance, "distributed-tracing-instance-id", c.Traces.Instance, "instance ID of this member in traces (default: none)")
	fs.IntVar(&c.Traces.PerMillion, "distributed-tracing-sampling-rate", c.Traces.PerMillion, "number of calls to trace per million; calls that the client already traces are always traced")
	fs.BoolVar(&c.EnableV2, "enable-v2", c.EnableV2, "serve etcd's v2 API under /v2/ on the client port")
	fs.BoolVar(&c.MemoryLock, "memory-mlock", c.MemoryLock, "lock the process in memory to prevent swapping (requires CAP_IPC_LOCK and unlimited locked memory)")
	fs.BoolVar(&c.IgnoreOldCluster, "ignore-old-cluster", c.IgnoreOldCluster,
		"serve restored or reverted data although the old cluster has been seen running; "+
			"stop that cluster first, or clients may write to both")
	fs.BoolVar(&c.ForceNewCluster, "force-new-cluster", c.ForceNewCluster,
		"drop all other members and start a new cluster from this member's data, like 'muster ctl cluster recover'; "+
			"it acts once, until the member starts without it")
	fs.Uint8Var(&c.MaxFeatureLevel, "max-feature-level", c.MaxFeatureLevel, "keep the cluster's feature `level` from rising above this, so that an upgrade can be taken back; "+
		"set it on all members, and remove it to finish the upgrade (at least 5, or 0 for no limit)")
	fs.BoolVar(&c.UnsafeNoFsync, "unsafe-no-fsync", c.UnsafeNoFsync, "acknowledge writes before they reach the disk; can lose data, so use it only in tests")
	fs.StringVar(&f.file, "config-file", "", "YAML configuration file whose keys are flag names; --config is an alias")
	config.Alias(fs, "config", "config-file")
	addIgnoredFlags(fs)
	return f
}

// clusterWideUsage returns the usage text for a setting that all members share.
func clusterWideUsage(usage string, initial int64) string {
	return fmt.Sprintf("%s; the leader's value applies to the whole cluster (0: keep the current value, initially %d)", usage, initial)
}

// AddFoundingFlags defines the flags needed to bootstrap a data directory. Commands that create a
// directory without starting a member need only these.
func (c *Config) AddFoundingFlags(fs *pflag.FlagSet) {
	fs.StringVar(&c.Name, "name", c.Name, "name of this member")
	fs.StringVar(&c.DataDir, "data-dir", c.DataDir, "data directory (default <name>.muster in the working directory)")
	fs.Var(List(&c.InitialAdvertisePeerURLs, "urls"), "initial-advertise-peer-urls", "peer URLs to advertise to the other members (default: --listen-peer-urls, else "+strings.Join(c.ListenPeerURLs, ",")+")")
	fs.StringVar(&c.InitialCluster, "initial-cluster", c.InitialCluster, "initial members of a new cluster, as name=peer-url,… (default: this member alone)")
	fs.StringVar(&c.InitialClusterToken, "initial-cluster-token", c.InitialClusterToken, "token that distinguishes clusters bootstrapped with identical URLs")
}

// Resolve fills in the settings that no flag has set, first from environ and then from the
// configuration file. environ has the form of [os.Environ]. Resolve returns warnings about unknown
// MUSTER_ and ETCD_ variables and about settings that have no effect.
func (f *Flags) Resolve(environ []string) (warnings []string, err error) {
	env := config.ParseEnv(environ)
	prefixes := []string{config.Prefix, "ETCD_"}
	lookup := config.Prefixed(env.Get, prefixes...)
	given := map[string]bool{}
	variables := config.Variables{Flags: f.set, Prefixes: prefixes, Settled: []string{"version"}}
	var errs []error
	if f.set.Changed(enrollTokenFlag) {
		errs = append(errs, errTokenAsFlag)
	}
	f.set.VisitAll(func(fl *pflag.Flag) {
		_, value := lookup(fl.Name)
		given[fl.Name] = fl.Changed || value != ""
		err := config.BindFlag(f.set, fl, lookup)
		_, isIgnored := fl.Value.(*ignoredFlag)
		if isIgnored {
			variables.Settled = append(variables.Settled, fl.Name)
		}
		if isIgnored && err != nil {
			// Some flags are accepted but ignored. An invalid value for such a flag is fatal only
			// when bootstrapping a cluster.
			f.cfg.ignoredFlagErrs = append(f.cfg.ignoredFlagErrs, err)
		} else {
			errs = append(errs, err)
		}
	})
	for _, name := range env.Unknown(f.set, prefixes...) {
		warnings = append(warnings, "unrecognized environment variable "+name)
	}
	if f.file != "" {
		errs = append(errs, f.readFile(given))
		warnings = append(warnings, f.useLegacyDataDir(given)...)
	}
	errs = append(errs, variables.Check(env))
	f.cfg.setFlags = slices.DeleteFunc(slices.Clone(savedFlags), func(name string) bool { return !f.Given(name) })
	f.cfg.dataDirImplied = f.cfg.DataDir == ""
	f.cfg.Logged = f.ignoredFlagAttrs()
	return append(warnings, f.ignoredFlagWarnings()...), errors.Join(errs...)
}

// Given reports whether the named setting was set by a flag, an environment variable or the
// configuration file. Call it after Resolve.
func (f *Flags) Given(name string) bool { return f.set.Changed(name) }

// SingleDash rewrites etcd's -flag form to --flag for every flag of fs.
func SingleDash(args []string, fs *pflag.FlagSet) []string {
	out := make([]string, len(args))
	for i, a := range args {
		if len(a) > 2 && a[0] == '-' && a[1] != '-' {
			if name, _, _ := strings.Cut(a[1:], "="); len(name) > 1 && fs.Lookup(name) != nil {
				a = "-" + a
			}
		}
		out[i] = a
	}
	return out
}
