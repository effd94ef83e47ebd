package server

import (
	"cmp"
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/api/v3json"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/idleticker"
	"github.com/musterhq/muster/internal/process/config"
)

// Config holds all settings of a member. For `muster server` they come from flags, environment
// variables and the configuration file. [Default] returns etcd's defaults. Services and the fields
// after it are for programs that embed a member and mount their own components.
type Config struct {
	Name    string
	DataDir string // default <name>.muster
	WALDir  string // default: inside DataDir
	// SnapshotCount is the number of log entries after which a checkpoint is written. It is ignored
	// once checkpoints become large. If it is 0, only the size of the log triggers checkpoints.
	SnapshotCount uint64

	ListenClientURLs, AdvertiseClientURLs    []string
	ListenPeerURLs, InitialAdvertisePeerURLs []string
	ListenMetricsURLs                        []string
	// ListenClientHTTPURLs lists separate URLs for HTTP/1. If it is set, the URLs in
	// ListenClientURLs serve only gRPC.
	ListenClientHTTPURLs []string
	// CORS lists the web origins that may send requests to this member; "*" allows all.
	CORS                                []string
	SocketReusePort, SocketReuseAddress bool
	// TLS configures the client and metrics listeners, and PeerTLS the connections between members.
	// PeerTLS inherits the cipher suites and protocol versions of TLS.
	TLS, PeerTLS pki.Config
	// PeerSkipSAN accepts peers whose certificate is not valid for their host.
	PeerSkipSAN bool
	// HostWhitelist lists the host names that HTTP clients may use besides the advertised ones.
	HostWhitelist []string
	// InitialRootPasswordFile, if set, bootstraps the cluster with authentication enabled. The
	// first line of the file is the root user's password.
	InitialRootPasswordFile string
	// Init, if set, is the address at which to create a secure cluster; see [Config.Prepare].
	Init string
	// ClusterAddresses are the stable addresses that Init gives to a new cluster.
	ClusterAddresses []string
	// EnrollFile names a file with an enrollment token for a member. EnrollToken is the token
	// itself, and is used if EnrollFile is empty.
	EnrollFile, EnrollToken string
	// AdminProfile is the name or directory of the profile that Init and NewAdminProfile write.
	AdminProfile string
	// NewAdminProfile replaces the administrator's key, unless AdminProfile still has root access.
	NewAdminProfile bool
	// OwnAdminProfile makes AdminProfile the profile of an administrator that belongs to this
	// member. The member creates and renews it, and it ends when the member is removed.
	OwnAdminProfile bool
	// TolerateUnusedClientAuth lets a member without an HTTPS listener start although TLS.ClientAuth
	// is set, as etcd does.
	TolerateUnusedClientAuth bool
	// AllowInsecure permits network listeners without TLS or authenticated peers, and serves remote
	// clients without a certificate while authentication is disabled.
	AllowInsecure                            bool
	InitialCluster                           string // name=url,name=url…; default: only this member
	InitialClusterState, InitialClusterToken string
	// Join lists the peer URLs of existing members. This member contacts them to join their
	// cluster.
	Join []string
	// JoinOthers and JoinExpect describe the members that Join omits; see node.Config.
	JoinOthers []string
	JoinExpect int
	// ForceNewCluster turns this member into a new single-member cluster, keeping the member's
	// data. It takes effect only once, even if it is still set at later starts.
	ForceNewCluster bool
	// IgnoreOldCluster lets a restored, recovered or reverted member serve beside its old cluster.
	IgnoreOldCluster bool
	// MaxFeatureLevel, if not 0, keeps the cluster's feature level from rising above it, so that the
	// members can return to an earlier release. It is never saved.
	MaxFeatureLevel uint8
	// JoinTokenFile names a file with a shared secret that members use to authenticate each other.
	JoinTokenFile string
	// Founders configures discovery of the initial members, an alternative to InitialCluster.
	Founders                           Founders
	HeartbeatInterval, ElectionTimeout time.Duration
	HistoryRetention                   time.Duration
	// HistoryKeys, DescribeKey and DescribeChanges configure the member's [node.Recorder].
	HistoryKeys     []string
	DescribeKey     func(*history.Event, mvcc.Event, *machine.Machine) bool
	DescribeChanges func(machine.Encoded, []mvcc.Event, *machine.Machine) []history.Event
	// SkipAuthor is [node.Config.SkipAuthor].
	SkipAuthor func(at *mvcc.Moment, key []byte) bool

	// QuotaBackendBytes, MaxTxnOps, MaxRequestBytes and MaxLearners are cluster-wide: the leader's
	// values apply to all members. 0 keeps the cluster's current value. A new cluster starts with
	// machine.DefaultSettings, but with no larger a quota than fits in memory.
	QuotaBackendBytes                       int64
	MaxTxnOps, MaxRequestBytes, MaxLearners uint

	MaxConcurrentStreams uint32
	// KeepaliveMinTime is the minimum time that a client must leave between its pings. The member
	// itself pings a client that has been idle for KeepaliveInterval, and closes the connection if
	// no reply arrives within KeepaliveTimeout. Setting one of these fields to 0 disables that
	// limit.
	KeepaliveMinTime, KeepaliveInterval, KeepaliveTimeout time.Duration

	MaxPendingRequests uint // limit on writes in progress
	// StrictReconfigCheck rejects membership changes that could cause a loss of quorum.
	StrictReconfigCheck                         bool
	AutoCompactionMode, AutoCompactionRetention string
	WatchProgressNotifyInterval                 time.Duration
	WarningUnaryRequestDuration                 time.Duration
	Metrics                                     string // "basic" or "extensive"
	// InitialAutoCompactionRetention applies only if this member starts a new cluster, empty or with
	// etcd's data. If the field is "auto", as by default, "auto" becomes that cluster's retention
	// for as long as AutoCompactionRetention is empty.
	InitialAutoCompactionRetention string
	// AuthToken is the type of token issued at login: "simple", or "jwt" followed by options.
	AuthToken  string
	BcryptCost int
	// AuthTokenTTL is the number of seconds after which an unused simple token expires.
	AuthTokenTTL        uint
	LogLevel, LogFormat string
	// EnableV2 serves etcd's v2 API; see core/api/v2http.
	EnableV2 bool
	// EnableGRPCGateway also serves the v3 API as JSON over HTTP.
	EnableGRPCGateway bool
	// LogOutputs lists stderr, stdout or file names. Log rotation requires a single file.
	LogOutputs        []string
	EnableLogRotation bool
	LogRotation       string // JSON, as for --log-rotation-config-json
	MemoryLock        bool
	UnsafeNoFsync     bool
	EnablePprof       bool
	// EnableDistributedTracing enables the tracing of client calls. Traces configures it.
	EnableDistributedTracing bool
	Traces                   ops.TracesConfig

	setFlags []string // those of savedFlags that were set explicitly
	managed  managedState

	ignoredFlagErrs []error // invalid values of ignored flags

	dataDirImplied bool // no setting names the data directory
	// The channel filling is signalled when the store may need a compaction.
	filling chan struct{}
	// Open reads the limits on memory, unless a test has set them.
	memory memoryLimits

	// Logged holds extra key-value pairs for the startup log line. They describe the etcd settings
	// that Muster ignores and the settings of mounted components.
	Logged []any

	// Suspects decides which leases to keep alive, marked as suspect, when too many leases would
	// expire at once. With the zero value, they all expire.
	Suspects node.SuspectConfig

	// Services registers additional gRPC services. Their methods must be listed in the method table
	// of core/access.
	Services []func(grpc.ServiceRegistrar)
	// Gateway holds the JSON routes of Services.
	Gateway []v3json.Service
	// Background functions start when the client port opens and run until Close. They may mount
	// HTTP routes. If one returns an error before Close, the server stops. Each function calls
	// [InProcess.Serving] once it is serving; the member waits for that call before it reports
	// readiness.
	Background []func(ctx context.Context, local InProcess) error
	// BeforeClose lists functions that run at the start of Close, while the member is still
	// serving. Each must return within a few seconds.
	BeforeClose []func()

	// OnTick, if set, is called on each raft tick. It must return quickly. The argument reports whether
	// the member is overloaded.
	OnTick func(crowded bool)
	// OnMemoryPressure, if set, is called after OnTick on each tick while client requests use much
	// of the memory budget.
	OnMemoryPressure func()
	// OnLongWork, if set, is called before work that may keep a processor for over a millisecond, such
	// as a checkpoint, a large range or an HTTP request. It must be safe for concurrent use.
	OnLongWork func()
	ticker     *idleticker.Ticker // set by Open

	Logger *slog.Logger // nil disables logging
	// Registry holds the metrics served at /metrics. If it is nil, Open creates a registry.
	Registry *prometheus.Registry
	// OpenNode starts the node. If it is nil, node.Open is used.
	OpenNode func(context.Context, node.Config) (Node, error)
}

// The default URLs use etcd's well-known ports.
const (
	defaultClientURL = "http://127.0.0.1:2379"
	defaultPeerURL   = "http://127.0.0.1:2380"
)

// Default returns the default configuration of a member.
func Default() Config {
	return Config{
		Name:                        "default",
		HistoryRetention:            history.DefaultRetention,
		ListenClientURLs:            []string{defaultClientURL},
		ListenPeerURLs:              []string{defaultPeerURL},
		InitialClusterState:         "new",
		InitialClusterToken:         "etcd-cluster",
		HeartbeatInterval:           100 * time.Millisecond,
		ElectionTimeout:             time.Second,
		MaxConcurrentStreams:        1 << 16,
		KeepaliveMinTime:            5 * time.Second,
		KeepaliveInterval:           2 * time.Hour,
		KeepaliveTimeout:            20 * time.Second,
		MaxPendingRequests:          20_000,
		StrictReconfigCheck:         true,
		AutoCompactionMode:          "periodic",
		WatchProgressNotifyInterval: 10 * time.Minute,
		WarningUnaryRequestDuration: 300 * time.Millisecond,
		Metrics:                     "basic",
		AuthToken:                   "simple",
		BcryptCost:                  authn.DefaultCost,
		AuthTokenTTL:                uint(authn.DefaultTTL / time.Second),
		LogLevel:                    "info",
		LogFormat:                   "json",
		EnableV2:                    true,
		EnableGRPCGateway:           true,
		LogOutputs:                  []string{"default"},
		Founders:                    Founders{DialTimeout: 2 * time.Second, RequestTimeout: 5 * time.Second, Insecure: true},
		LogRotation:                 config.DefaultLogRotation,
		Traces:                      ops.TracesConfig{Collector: "localhost:4317", Service: "etcd"},

		InitialAutoCompactionRetention: retentionAuto,
	}
}

// Founding validates c and returns the settings needed to bootstrap a data directory: its path and
// the initial members. Use these settings whenever you create a data directory, for example from a
// snapshot. A member that starts with the same configuration then recognizes the directory as its
// own.
func (c *Config) Founding() (restore.Config, error) {
	if err := c.Validate(); err != nil {
		return restore.Config{}, err
	}
	filled := *c
	filled.applyDefaults()
	members, err := parseCluster(filled.InitialCluster)
	return restore.Config{Name: filled.Name, Dir: filled.DataDir, InitialCluster: members, Token: filled.InitialClusterToken}, err
}

// bootstrapConfig returns the node's bootstrap settings. applyDefaults must have been called.
func (c *Config) bootstrapConfig() (node.Config, error) {
	members, err := parseCluster(c.InitialCluster)
	return node.Config{Name: c.Name, Dir: c.DataDir, InitialCluster: members, Token: c.InitialClusterToken}, err
}

// applyDefaults derives unset fields from the others. Open calls it after binding the listeners, so
// that a listen URL with port 0 is advertised with the port that was actually assigned.
func (c *Config) applyDefaults() {
	c.DataDir = cmp.Or(c.DataDir, c.Name+".muster")
	c.DataDir = filepath.Clean(c.DataDir)
	if len(c.AdvertiseClientURLs) == 0 {
		c.AdvertiseClientURLs = c.ListenClientURLs
	}
	c.AdvertiseClientURLs = slices.Clone(c.AdvertiseClientURLs)
	for i, u := range c.AdvertiseClientURLs {
		if host, ok := strings.CutSuffix(u, ":0"); ok {
			first := c.ListenClientURLs[0]
			c.AdvertiseClientURLs[i] = host + first[strings.LastIndexByte(first, ':'):]
		}
	}
	if len(c.InitialAdvertisePeerURLs) == 0 {
		c.InitialAdvertisePeerURLs = c.ListenPeerURLs
	}
	if c.InitialCluster == "" {
		var members []string
		for _, u := range c.InitialAdvertisePeerURLs {
			members = append(members, c.Name+"="+u)
		}
		c.InitialCluster = strings.Join(members, ",")
	}
}
