package server

import (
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
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/config"
	"github.com/musterhq/muster/internal/idleticker"
)

// Config is all there is to say about a member. The flags, environment
// variables and configuration file of `muster server` fill exactly this;
// Default has etcd's defaults. The fields from Services on are for programs
// that mount something of their own.
type Config struct {
	Name    string
	DataDir string // default <name>.muster
	WALDir  string // default in DataDir
	// SnapshotCount is how many log entries make a small checkpoint due; 0: bytes decide alone.
	SnapshotCount uint64

	ListenClientURLs, AdvertiseClientURLs    []string
	ListenPeerURLs, InitialAdvertisePeerURLs []string
	ListenMetricsURLs                        []string
	// ListenClientHTTPURLs take HTTP/1 away from ListenClientURLs.
	ListenClientHTTPURLs []string
	// CORS are the web sites whose pages may talk to this member; "*" is any.
	CORS                                []string
	SocketReusePort, SocketReuseAddress bool
	// TLS is for clients and metrics, PeerTLS for the other members. The latter has the former's
	// cipher suites and versions.
	TLS, PeerTLS pki.Config
	// PeerSkipSAN lets members in whose certificate isn't good for their host.
	PeerSkipSAN bool
	// HostWhitelist are names that HTTP clients may know this member by, beside its advertised ones.
	HostWhitelist []string
	// InitialRootPasswordFile founds a cluster with users on. Its first line is the password of the user root.
	InitialRootPasswordFile string
	// AllowInsecure lets listeners beyond loopback do without TLS.
	AllowInsecure                            bool
	InitialCluster                           string // name=url,name=url…; default this member alone
	InitialClusterState, InitialClusterToken string
	// Join are peer URLs of the members: this one takes its place among them by itself.
	Join []string
	// ForceNewCluster makes this member a new cluster of its own, with its data, once.
	ForceNewCluster bool
	// JoinTokenFile has a secret that members prove to know.
	JoinTokenFile                      string
	Founders                           Founders // where they are, if InitialCluster doesn't say
	HeartbeatInterval, ElectionTimeout time.Duration
	// QuotaBackendBytes, MaxTxnOps, MaxRequestBytes and MaxLearners are the
	// cluster's: a leader makes its own everybody's. 0 leaves them as they are,
	// which is at first as machine.DefaultSettings has them.
	QuotaBackendBytes                       int64
	MaxTxnOps, MaxRequestBytes, MaxLearners uint

	MaxConcurrentStreams uint32
	// A client may ping every KeepaliveMinTime, and is pinged itself after KeepaliveInterval of
	// silence; without an answer within KeepaliveTimeout its connection is closed. 0: never.
	KeepaliveMinTime, KeepaliveInterval, KeepaliveTimeout time.Duration

	MaxPendingRequests uint // writes under way before more are refused
	// StrictReconfigCheck refuses membership changes that could cost the quorum.
	StrictReconfigCheck                         bool
	AutoCompactionMode, AutoCompactionRetention string
	WatchProgressNotifyInterval                 time.Duration
	WarningUnaryRequestDuration                 time.Duration
	Metrics                                     string // basic or extensive
	// InitialAutoCompactionRetention, if "auto", becomes the default retention of a cluster that
	// this member bootstraps. An existing cluster ignores it.
	InitialAutoCompactionRetention string
	// AuthToken is what users get for their password: simple, or jwt with options.
	AuthToken  string
	BcryptCost int
	// AuthTokenTTL is how long a simple token lasts that isn't used, in seconds.
	AuthTokenTTL        uint
	LogLevel, LogFormat string
	// EnableV2 serves etcd's v2 API, see core/api/v2http.
	EnableV2 bool
	// EnableGRPCGateway serves the API as JSON, too.
	EnableGRPCGateway bool
	// LogOutputs are stderr, stdout or files; LogRotation is for a single file.
	LogOutputs        []string
	EnableLogRotation bool
	LogRotation       string // JSON, as for --log-rotation-config-json
	MemoryLock        bool
	UnsafeNoFsync     bool
	EnablePprof       bool
	// EnableDistributedTracing has calls traced as Traces says.
	EnableDistributedTracing bool
	Traces                   ops.TracesConfig

	ignored []error // see Flags.Resolve

	ownRetention bool          // a retention was given: even 0 overrides the cluster's default
	filling      chan struct{} // set by Open: signalled while the store is more than half full

	// Logged are further names and values for the log's first line: etcd's settings that change nothing here, and those of mounted parts.
	Logged []any

	// Suspects says which leases are kept when too many would expire at once. The zero value keeps none.
	Suspects node.SuspectConfig

	// SoughtKey is a key that isn't there. Who looks for it is remembered, see InProcess.Seekers.
	SoughtKey string

	// Services are registered beside etcd's; their methods must be in the
	// access table, see door.Methods.
	Services []func(grpc.ServiceRegistrar)
	// Gateway has the JSON routes of Services.
	Gateway []v3json.Service
	// Background runs once the client port is served, until Close. An error
	// before that ends the server. HTTP is mounted from here, too.
	// Each calls InProcess.Serving once it serves: the member says then that it is ready.
	Background []func(ctx context.Context, local InProcess) error
	// BeforeClose runs at the start of Close, while the member still serves. Each function must
	// return within a few seconds.
	BeforeClose []func()

	// OnTick, if set, is called at each raft tick. It must be quick.
	OnTick func()
	// OnMemoryPressure, if set, is called with OnTick while clients hold much of the memory budget.
	OnMemoryPressure func()
	ticker           *idleticker.Ticker // set by Open

	Logger *slog.Logger // nil: no logs
	// Registry is what /metrics shows. Default: a new one.
	Registry *prometheus.Registry
	// OpenNode starts the member. Default: node.Open.
	OpenNode func(context.Context, node.Config) (Node, error)
}

// The defaults that are etcd's, and the two ports everyone's fingers know.
const (
	defaultClientURL = "http://127.0.0.1:2379"
	defaultPeerURL   = "http://127.0.0.1:2380"
)

// Default returns what a member does when it is told nothing.
func Default() Config {
	return Config{
		Name:                        "default",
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
		AutoCompactionRetention:     "0",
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
	}
}

// Founding is what a member's data directory is founded with: where it is, and
// who the founding members are, of which this one need not be the only one. What
// makes directories from elsewhere, as from a snapshot, has to take it from here:
// a member that is started with the same settings, or none, then knows its own.
func (c *Config) Founding() (restore.Config, error) {
	if err := c.Validate(); err != nil {
		return restore.Config{}, err
	}
	filled := *c
	filled.fill()
	members, err := parseCluster(filled.InitialCluster)
	return restore.Config{Name: filled.Name, Dir: filled.DataDir, InitialCluster: members, Token: filled.InitialClusterToken}, err
}

// founding is that of a Config that is filled.
func (c *Config) founding() (node.Config, error) {
	members, err := parseCluster(c.InitialCluster)
	return node.Config{Name: c.Name, Dir: c.DataDir, InitialCluster: members, Token: c.InitialClusterToken}, err
}

// fill works out what is left open from what is given. It comes after binding:
// a port that was asked for as 0 is known then, and advertised as it is.
func (c *Config) fill() {
	if c.DataDir == "" {
		c.DataDir = c.Name + ".muster"
	}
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
