package access

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
)

// One rule guards every listener that leads to the store, unless --allow-insecure is set:
//
//  1. On a network address, it needs TLS. A program checks that before it starts: [RefusePlain].
//  2. While authentication is disabled, it refuses remote clients without a verified certificate.
//     Authentication can be disabled at any time, so this is checked for each call, and [Guard]
//     ends the connections whose calls were admitted earlier.

// IsLocalHost reports whether only this machine can reach a listener on the given host. A wildcard
// and any name but localhost count as network addresses.
func IsLocalHost(host string) bool {
	ip, _ := netip.ParseAddr(host) // the zero address is not a loopback address
	return host == "localhost" || ip.IsLoopback()
}

// IsRemote reports whether a connection comes from a network address, which may be this machine's.
func IsRemote(c net.Conn) bool {
	from, ok := c.RemoteAddr().(*net.TCPAddr)
	return ok && !from.IP.IsLoopback()
}

// RefusePlain returns the error for listeners that would serve the network without TLS, or nil if
// there are none. Each is a flag and an address. remedy tells the operator what to do.
func RefusePlain(listeners []string, remedy string) error {
	if len(listeners) == 0 {
		return nil
	}
	problem := "is not a loopback address"
	if len(listeners) > 1 {
		problem = "are not loopback addresses"
	}
	return fmt.Errorf("%s %s, so passwords and data would cross the network unencrypted: %s",
		strings.Join(listeners, " and "), problem, remedy)
}

// OrInsecure completes the remedy for [RefusePlain] that turns TLS on.
const OrInsecure = ", listen on 127.0.0.1, or set --allow-insecure"

// AuthDisabled returns the error with which a port refuses a remote client while authentication is
// disabled. program serves that port, and its flag caFlag makes the port verify certificates.
func AuthDisabled(port, program, caFlag string) error {
	return fmt.Errorf("%s refuses remote callers, because the cluster has authentication disabled: "+
		"run 'muster ctl auth enable' with a certificate or through a member's loopback address, "+
		"or start the %s with --%s or --allow-insecure", port, program, caFlag)
}

// The refusals of a member, and of an agent's etcd endpoint or grpc-proxy.
var (
	ErrAuthDisabled      = AuthDisabled("the member", "member", "trusted-ca-file")
	ErrProxyAuthDisabled = AuthDisabled("the proxy", "proxy", "trusted-ca-file (agent: --etcd-trusted-ca-file)")
)

// ErrLockout refuses to disable authentication for a client that only a login admits.
var ErrLockout = errors.New("authentication stays enabled, because this client has no certificate and would be " +
	"locked out: use a client certificate or a member's http:// loopback address, " +
	"or start the member or proxy with --allow-insecure and without a trusted CA file")

// NeedsLogin reports whether ctx belongs to an HTTP request whose client only a login admits.
func NeedsLogin(ctx context.Context) bool {
	c, ok := ctx.Value(connKey{}).(*Conn)
	return ok && c.NeedsLogin
}

// AdmitWithoutCertificate returns an error if a call that only a login could justify arrives while
// authentication is disabled. conn may be nil. relayed reports whether a proxy has marked the call
// as that of such a client.
func (d *Authorizer) AdmitWithoutCertificate(a Access, conn *Conn, relayed func() bool) error {
	switch {
	case a == Public || d.users == nil || d.users.Enabled():
		return nil
	case conn != nil && conn.NeedsLogin:
		return ErrAuthDisabled
	case relayed():
		return ErrProxyAuthDisabled
	}
	return nil
}

// An AuthState says whether a cluster authenticates its clients. The zero value means unknown.
type AuthState struct {
	Known, Enabled bool
	// Revision is the auth revision, which rises when authentication is disabled.
	Revision uint64
}

var errAuthEnded = errors.New("authentication was disabled, and this client has no certificate")

// Guard wraps the connection of a client that needs a login. Once authentication has been disabled,
// the connection closes instead of carrying more data, so that open streams end. A connection that
// begins while authentication is disabled stays open, so that its calls can be refused with a reason.
func Guard(c net.Conn, current func() AuthState) net.Conn {
	return &guardedConn{Conn: c, current: current}
}

type guardedConn struct {
	net.Conn
	current func() AuthState
	first   atomic.Pointer[AuthState] // the first known state
}

// NetConn returns the underlying connection.
func (c *guardedConn) NetConn() net.Conn { return c.Conn }

func (c *guardedConn) check() error {
	now := c.current()
	if !now.Known {
		return nil
	}
	if c.first.Load() == nil {
		c.first.CompareAndSwap(nil, new(now))
	}
	if now.Enabled || now == *c.first.Load() {
		return nil
	}
	c.Close()
	return errAuthEnded
}

func (c *guardedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if ended := c.check(); ended != nil {
		return 0, ended
	}
	return n, err
}

func (c *guardedConn) Write(b []byte) (int, error) {
	if err := c.check(); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}
