package server

import (
	"context"
	"log/slog"
	"net/http"
	"sync"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v2http"
	"github.com/musterhq/muster/core/api/v3json"
	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/issuer"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/limit/budget"
)

// The etcd versions that this release reports. Clients parse them as plain version numbers and
// enable features accordingly.
const (
	EtcdVersion    = "3.7.3"
	clusterVersion = "3.7.0"
	storageVersion = "3.7.0"
)

// A Server is a running member and its listeners.
type Server struct {
	cfg           Config
	log           *slog.Logger
	node          Node
	clock         nodeClock
	users         *authn.Users
	tickets       *authn.Tickets
	passwords     *authn.Guard
	basic         *authn.Basic
	lastKnown     *authn.LastKnown
	listeners     *listeners
	ids           identities
	certificates  certmetric.Collector
	tlsClients    *tlsClients   // nil unless the client port verifies certificates
	tlsPeers      *tlsPeers     // nil unless the peer certificate is managed
	authKnown     chan struct{} // closed once authState may read the node
	issuer        *issuer.Issuer
	machine       *machineName
	accessControl *access.Authorizer
	budget        *budget.Budget // shared by all listeners
	router        *access.Router
	mux           *portMux
	startup       *startupHandler // handles HTTP until the member serves clients
	rpc           *v3rpc.Server
	internalConns []*grpc.ClientConn // in-process connections of the JSON and v2 APIs
	insight       Insight
	followers     v2http.Followers
	gateway       *v3json.Gateway // nil if disabled
	traces        *ops.Traces     // nil if disabled
	http          []*http.Server
	mounted       []<-chan struct{} // one channel per background task, closed once it is serving

	// See Founded. Both are set before clientsServed is closed.
	founded      bool
	adminProfile string

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup // all goroutines of this package

	clientsServed chan struct{} // closed once clients are served
	ready         chan struct{} // closed once the member has logged that it is ready
	loginsSaved   chan struct{} // closed once keepLogins has returned
	failed        chan struct{} // closed after err is set
	failOnce      sync.Once
	err           error
	closeOnce     sync.Once
	closeErr      error
}

// InProcess returns a handle that reaches the member's services without a network.
func (s *Server) InProcess() InProcess {
	return InProcess{queue: s.mux.grpc, router: s.router, forCaller: s.rpc.ForCaller, ready: s.node.WaitReady, serving: func() {}, hub: s.node.Hub(), rpc: s.rpc, insight: &s.insight}
}

// DataDir returns the member's data directory.
func (s *Server) DataDir() string { return s.cfg.dataDir() }

// ClientURLs returns the client listen URLs, with port 0 replaced by the assigned port.
func (s *Server) ClientURLs() []string { return s.cfg.ListenClientURLs }

// MetricsURLs returns the metrics listen URLs, with port 0 replaced by the assigned port.
func (s *Server) MetricsURLs() []string { return s.cfg.ListenMetricsURLs }

// Routes returns the HTTP patterns mounted on the client port.
func (s *Server) Routes() []string { return s.router.Patterns() }

// Ready returns a channel that is closed once the member serves clients.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// Alive returns nil once the member has shown that it is responsive. It does not need a quorum.
func (s *Server) Alive(ctx context.Context) error { return s.node.Alive(ctx) }

// Failed returns a channel that is closed when the member fails. Err then returns the cause.
func (s *Server) Failed() <-chan struct{} { return s.failed }

// Err returns the error that stopped the member, or nil until the Failed channel is closed.
func (s *Server) Err() error {
	if !chanutil.IsClosed(s.failed) {
		return nil
	}
	return s.err
}
