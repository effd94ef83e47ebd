package server

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/config"
)

// Flags describes a Config as flags. The same table reads the environment and
// the configuration file, so that every setting has one name everywhere:
// --data-dir, MUSTER_DATA_DIR, data-dir:.
type Flags struct {
	set  *pflag.FlagSet
	cfg  *Config
	file string
}

// AddFlags puts every setting on fs, with c's present values as defaults.
func (c *Config) AddFlags(fs *pflag.FlagSet) *Flags {
	f := &Flags{set: fs, cfg: c}
	first := machine.DefaultSettings()
	c.AddFoundingFlags(fs)
	c.addListenerFlags(fs)
	c.addTLSFlags(fs)
	c.addJoinFlags(fs)
	c.Founders.addFlags(fs)
	fs.Var(config.Word(&c.InitialClusterState), "initial-cluster-state", "new to found a cluster, existing to join one (half of its voters must answer)")
	fs.StringVar(&c.WALDir, "wal-dir", c.WALDir, "where the write-ahead log is, if not in the data directory, which then holds a link to it")
	fs.Uint64Var(&c.SnapshotCount, "snapshot-count", c.SnapshotCount, "log entries after which a checkpoint is due, while it is smaller than 16 MiB (0: by bytes of log alone, as larger ones always)")
	fs.Var(millis{&c.HeartbeatInterval}, "heartbeat-interval", "milliseconds between a leader's heartbeats")
	fs.Var(millis{&c.ElectionTimeout}, "election-timeout", "milliseconds without a leader until an election")
	fs.Int64Var(&c.QuotaBackendBytes, "quota-backend-bytes", c.QuotaBackendBytes, clusterwide("how many bytes of data, history included, before writes are refused", first.Quota))
	fs.UintVar(&c.MaxTxnOps, "max-txn-ops", c.MaxTxnOps, clusterwide("operations allowed in a txn", first.MaxTxnOps))
	fs.UintVar(&c.MaxRequestBytes, "max-request-bytes", c.MaxRequestBytes, clusterwide("bytes allowed in a request", first.MaxRequestBytes))
	fs.UintVar(&c.MaxPendingRequests, "max-pending-requests", c.MaxPendingRequests, "writes this member takes on at a time; more are refused as \"too many requests\"")
	fs.BoolVar(&c.StrictReconfigCheck, "strict-reconfig-check", c.StrictReconfigCheck, "refuse membership changes that could cost the quorum")
	fs.UintVar(&c.MaxLearners, "max-learners", c.MaxLearners, clusterwide("learners the cluster may have at a time", first.MaxLearners))
	fs.Var(config.Word(&c.AutoCompactionMode), "auto-compaction-mode", "what --auto-compaction-retention counts: periodic for time, or revision")
	fs.StringVar(&c.AutoCompactionRetention, "auto-compaction-retention", c.AutoCompactionRetention, "how much history is kept: auto for as much as fits into the quota, a duration such as 30m, a number of hours or, with --auto-compaction-mode revision, of revisions (0: all)")
	fs.StringVar(&c.InitialAutoCompactionRetention, "initial-auto-compaction-retention", c.InitialAutoCompactionRetention, "auto makes that the default of --auto-compaction-retention in a new cluster; an existing cluster ignores it")
	fs.DurationVar(&c.WatchProgressNotifyInterval, "watch-progress-notify-interval", c.WatchProgressNotifyInterval, "how often idle watchers hear up to which revision they have seen everything, if they ask for it")
	fs.DurationVar(&c.WarningUnaryRequestDuration, "warning-unary-request-duration", c.WarningUnaryRequestDuration, "how long a request may take before it is logged")
	fs.Var(config.Word(&c.Metrics), "metrics", "basic, or extensive to add latency histograms per method and all of Go's runtime")
	fs.StringVar(&c.AuthToken, "auth-token", c.AuthToken, "what users get for their password: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m; alike on all members")
	fs.UintVar(&c.AuthTokenTTL, "auth-token-ttl", c.AuthTokenTTL, "seconds that a simple token lasts without being used")
	fs.IntVar(&c.BcryptCost, "bcrypt-cost", c.BcryptCost, fmt.Sprintf("how hard passwords are to guess from their hashes, %d to %d; one more takes twice the time at each login", authn.MinCost, authn.MaxCost))
	fs.BoolVar(&c.EnableGRPCGateway, "enable-grpc-gateway", c.EnableGRPCGateway, "serve the API as JSON over HTTP under /v3/")
	config.LogFlags(fs, &c.LogLevel, &c.LogFormat, &c.LogOutputs, &c.EnableLogRotation, &c.LogRotation)
	fs.BoolVar(&c.EnablePprof, "enable-pprof", c.EnablePprof, "serve Go's profiles under /debug/pprof/ on the client port")
	fs.BoolVar(&c.EnableDistributedTracing, "enable-distributed-tracing", c.EnableDistributedTracing, "send traces of clients' calls, keys included, to a collector of OpenTelemetry's")
	fs.StringVar(&c.Traces.Collector, "distributed-tracing-address", c.Traces.Collector, "where the collector of --enable-distributed-tracing takes OTLP over gRPC, host:port")
	fs.StringVar(&c.Traces.Service, "distributed-tracing-service-name", c.Traces.Service, "what the traces call the cluster")
	fs.StringVar(&c.Traces.Instance, "distributed-tracing-instance-id", c.Traces.Instance, "what the traces call this member (default: nothing)")
	fs.IntVar(&c.Traces.PerMillion, "distributed-tracing-sampling-rate", c.Traces.PerMillion, "how many of a million calls are traced, beside those that their callers trace")
	fs.BoolVar(&c.EnableV2, "enable-v2", c.EnableV2, "serve etcd's v2 API under /v2/ on the client port")
	fs.BoolVar(&c.MemoryLock, "memory-mlock", c.MemoryLock, "keep the process in memory, never swapped out (needs CAP_IPC_LOCK and no limit on locked memory)")
	fs.BoolVar(&c.ForceNewCluster, "force-new-cluster", c.ForceNewCluster, "give up the other members, which are lost, and begin a new cluster with this one's data; once, as 'muster ctl cluster recover' does")
	fs.BoolVar(&c.UnsafeNoFsync, "unsafe-no-fsync", c.UnsafeNoFsync, "acknowledge writes before they are on disk: for tests only, loses data")
	fs.StringVar(&f.file, "config-file", "", "YAML file with settings, each under its flag's name")
	addMootFlags(fs)
	return f
}

// clusterwide is the help for a setting that all members have in common.
func clusterwide(what string, first int64) string {
	return fmt.Sprintf("%s; a leader's flag counts for the whole cluster (0: as it was, at first %d)", what, first)
}

// AddFoundingFlags puts those settings on fs that a data directory is founded
// with: of what founds one without starting a member they are all.
func (c *Config) AddFoundingFlags(fs *pflag.FlagSet) {
	fs.StringVar(&c.Name, "name", c.Name, "this member's name")
	fs.StringVar(&c.DataDir, "data-dir", c.DataDir, "where the data lives (default <name>.muster in the working directory)")
	fs.Var(List(&c.InitialAdvertisePeerURLs, "urls"), "initial-advertise-peer-urls", "where other members find this one (default: --listen-peer-urls, else "+strings.Join(c.ListenPeerURLs, ",")+")")
	fs.StringVar(&c.InitialCluster, "initial-cluster", c.InitialCluster, "the founding members, name=peer-url,… (default: this member alone)")
	fs.StringVar(&c.InitialClusterToken, "initial-cluster-token", c.InitialClusterToken, "a name that keeps clusters apart which are founded with equal URLs")
}

// Resolve fills what no flag said from the environment, then from the
// configuration file. environ is os.Environ()'s. It returns warnings about
// variables that look meant for this program and are none of its settings, and about
// settings that have no effect.
func (f *Flags) Resolve(environ []string) (warnings []string, err error) {
	env := config.ParseEnv(environ)
	prefixes := []string{config.Prefix, "ETCD_"}
	lookup := config.Prefixed(env.Get, prefixes...)
	given := map[string]bool{}
	var errs []error
	f.set.VisitAll(func(fl *pflag.Flag) {
		_, value := lookup(fl.Name)
		given[fl.Name] = fl.Changed || value != ""
		err := config.BindFlag(f.set, fl, lookup)
		if _, ok := fl.Value.(*moot); ok && err != nil {
			f.cfg.ignored = append(f.cfg.ignored, err) // harmless for a member that has its data
		} else {
			errs = append(errs, err)
		}
	})
	for _, name := range env.Unknown(f.set, prefixes...) {
		warnings = append(warnings, "unrecognized environment variable "+name)
	}
	if f.file != "" {
		errs = append(errs, f.readFile(given))
		warnings = append(warnings, f.keepDirectory(given)...)
	}
	f.cfg.ownRetention = f.Given("auto-compaction-retention")
	f.cfg.Logged = f.etcdsOwn()
	return append(warnings, f.mootWarnings()...), errors.Join(errs...)
}

// Given tells whether the setting came from a flag, the environment or the
// file rather than being the default. Call it after Resolve.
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
