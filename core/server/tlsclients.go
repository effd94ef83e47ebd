package server

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// tlsClients tracks the open client connections of a port that verifies certificates, and closes
// those that are no longer acceptable.
type tlsClients struct {
	log *slog.Logger
	// roots returns the trusted CAs. It is nil unless the cluster manages them.
	roots func() []*x509.Certificate
	node  atomic.Pointer[Node] // nil until the member serves clients

	mu   sync.Mutex
	open map[*tlsClient]struct{}
	// standing is that of the last sweep. While it lasts, no listed identity has changed.
	standing auth.Standing
}

// A tlsClient is an open connection. Its certificate may be absent.
type tlsClient struct {
	net.Conn
	access.Client
	all    *tlsClients
	raw    net.Conn              // closing it does not wait for the client
	chains [][]*x509.Certificate // empty without a certificate
	// listed is the record that an enrolled certificate's user had when it was last checked.
	listed *enroll.Identity // guarded by all.mu
}

// state returns the member's users, or nil while the member is starting.
func (a *tlsClients) state() *auth.State {
	if n := a.node.Load(); n != nil {
		return (*n).View().Auth
	}
	return nil
}

// authDisabled reports whether the member serves clients without authenticating their calls.
func (a *tlsClients) authDisabled() bool {
	state := a.state()
	return state != nil && !state.Enabled
}

// add tracks conn, which wraps raw, until the returned connection is closed.
func (a *tlsClients) add(conn, raw net.Conn, client access.Client, chains [][]*x509.Certificate) (net.Conn, error) {
	c := &tlsClient{Conn: conn, Client: client, all: a, raw: raw, chains: chains}
	a.mu.Lock()
	if state := a.state(); state != nil && c.Key != "" {
		c.listed = state.Identity(c.CommonName)
	}
	a.open[c] = struct{}{}
	a.mu.Unlock()
	// The CA may have been retired since the handshake began.
	if a.roots != nil && c.retired(a.roots()) {
		a.remove(c)
		return nil, errRetiredCA
	}
	return c, nil
}

// NetConn returns the underlying connection.
func (c *tlsClient) NetConn() net.Conn { return c.raw }

func (a *tlsClients) remove(c *tlsClient) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.open, c)
}

// leaves returns the certificates of the open connections.
func (a *tlsClients) leaves() []*x509.Certificate {
	a.mu.Lock()
	defer a.mu.Unlock()
	leaves := make([]*x509.Certificate, 0, len(a.open))
	for c := range a.open {
		if len(c.chains) > 0 {
			leaves = append(leaves, c.chains[0][0])
		}
	}
	return leaves
}

// The reasons for closing a connection.
var (
	errAuthDisabled = errors.New("authentication is disabled, so only clients with a valid certificate are served: use a certificate, or run 'muster ctl auth enable'")
	errRevoked      = errors.New("its identity was revoked or replaced")
	errRetiredCA    = errors.New("its certificate is from a retired CA")
)

// replyGrace lets an identity that has revoked itself read the reply. Its further calls are refused
// meanwhile.
const replyGrace = 500 * time.Millisecond

// sweep closes the connections that the current users and the given CAs do not accept. If roots is
// nil, it does not check the CAs.
func (a *tlsClients) sweep(roots []*x509.Certificate) {
	closing := map[error][]*tlsClient{}
	a.mu.Lock()
	state := a.state()
	before := a.standing
	if state != nil {
		a.standing = state.Standing()
	}
	for c := range a.open {
		if c.listed != nil && a.standing == before {
			continue
		}
		if reason := c.check(state, roots); reason != nil {
			closing[reason] = append(closing[reason], c)
			delete(a.open, c)
		}
	}
	a.mu.Unlock()
	if len(closing[errRevoked]) > 0 {
		time.Sleep(replyGrace)
	}
	for reason, conns := range closing {
		for _, c := range conns {
			c.raw.Close()
		}
		a.log.Info("closed client connections", "count", len(conns), "reason", reason, "first-user", conns[0].CommonName, "first-remote-addr", conns[0].RemoteAddr().String())
	}
}

// check returns the reason to close c, or nil.
//
// A connection that was opened with an already revoked certificate stays open, so that its calls
// fail with an error that explains the problem. So does the connection of an identity that this
// member has not applied yet.
func (c *tlsClient) check(state *auth.State, roots []*x509.Certificate) error {
	if c.unchecked(state) {
		return errAuthDisabled
	}
	if c.Key != "" {
		before := c.listed
		if c.listed = state.Identity(c.CommonName); c.listed != before && !state.Admits(c.CommonName, c.Key) {
			return errRevoked
		}
	}
	if roots != nil && c.retired(roots) {
		return errRetiredCA
	}
	return nil
}

// retired reports whether c has a manually issued certificate from a CA that is not in roots. An
// enrolled identity is its key, so its connection outlives the CA.
func (c *tlsClient) retired(roots []*x509.Certificate) bool {
	return c.Key == "" && len(c.chains) > 0 && !pki.Anchored(c.chains, roots)
}

// unchecked reports whether c's calls would be served although the client has proved nothing: it
// has no certificate, a revoked one or a member's, and authentication is disabled.
func (c *tlsClient) unchecked(state *auth.State) bool {
	if state == nil || state.Enabled {
		return false
	}
	kind, _, _ := enroll.ParseUser(c.CommonName)
	return len(c.chains) == 0 || c.Key != "" && (kind == enroll.Member || !state.Admits(c.CommonName, c.Key))
}

// Read discards data that arrives after authentication was disabled. The next sweep would be too
// late, because such a request would be served with all permissions.
func (c *tlsClient) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.unchecked(c.all.state()) {
		c.raw.Close()
		return 0, errAuthDisabled
	}
	return n, err
}

// Write withholds the responses to requests that were waiting when authentication was disabled.
func (c *tlsClient) Write(b []byte) (int, error) {
	if c.unchecked(c.all.state()) {
		c.raw.Close()
		return 0, errAuthDisabled
	}
	return c.Conn.Write(b)
}

func (c *tlsClient) Close() error {
	c.all.remove(c)
	return c.Conn.Close()
}

// sweepInterval is how often the member looks for changes that end connections. A look costs almost
// nothing unless the users or the CAs have changed.
const sweepInterval = 250 * time.Millisecond

// sweepClients runs until ctx is done. The member must be serving clients.
func (a *tlsClients) sweepClients(ctx context.Context) {
	var state *auth.State
	var roots []*x509.Certificate
	for retry.Sleep(ctx, sweepInterval) {
		swept, sweptRoots := state, roots
		state = a.state()
		if a.roots != nil {
			roots = a.roots()
		}
		if state != swept || !slices.Equal(roots, sweptRoots) {
			a.sweep(roots)
		}
	}
}
