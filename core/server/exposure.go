package server

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/chanutil"
)

// This file applies the rule of core/access for network listeners to a member, however it starts.

// validateExposure returns an error for each setting that would open the store to the network.
func (c *Config) validateExposure() (errs []error) {
	if !c.AllowInsecure {
		errs = append(errs, c.checkEncrypted(), c.checkPeersAuthenticated())
	}
	if clients := c.tlsSides()[0]; c.TLS.ClientAuth && len(clients.secure) == 0 && !c.TolerateUnusedClientAuth {
		errs = append(errs, fmt.Errorf("--client-cert-auth: no client is asked for a certificate on %s: "+
			"change the URL to https://, or set --client-cert-auth=false", strings.Join(clients.plain, " and ")))
	}
	return errs
}

// secureTogether is the remedy for the peer listener of a member that has data.
const secureTogether = "set --allow-insecure now, because a member that changes its peer settings alone is cut off " +
	"from any others; later, %s on all members together, as " + peersPage + " shows"

const peersPage = "docs/operate/members.md#secure-the-peers"

func (c *Config) checkEncrypted() error {
	remedy := "use https with certificates ('muster pki init' and 'muster pki issue' create them)" + access.OrInsecure
	isPlain := func(u string) bool { return !isTLS(u) && !isLocalURL(u) }
	if slices.ContainsFunc(c.ListenPeerURLs, isPlain) && c.hasData() {
		remedy = fmt.Sprintf(secureTogether, "use https")
	}
	return access.RefusePlain(c.Exposed(), remedy)
}

// checkPeersAuthenticated returns an error if anyone on the network could connect as a member. Users
// and roles do not apply to peers, each of which can read and write all data.
func (c *Config) checkPeersAuthenticated() error {
	i := slices.IndexFunc(c.ListenPeerURLs, func(u string) bool { return isTLS(u) && !isLocalURL(u) })
	if i < 0 || c.PeerTLS.Demands() || c.JoinTokenFile != "" {
		return nil
	}
	const authenticate = "set --peer-trusted-ca-file or --join-token-file"
	remedy := authenticate + " on all members, or set --allow-insecure"
	if c.hasData() {
		remedy = fmt.Sprintf(secureTogether, authenticate)
	}
	return fmt.Errorf("--listen-peer-urls %s would accept anyone as a member: %s", c.ListenPeerURLs[i], remedy)
}

// A storeListener is a listen URL that leads to the store. Metrics listeners do not.
type storeListener struct{ flag, url string }

func (l storeListener) String() string { return l.flag + " " + l.url }

func (c *Config) storeListeners() (list []storeListener) {
	add := func(flag string, urls []string) {
		for _, u := range urls {
			list = append(list, storeListener{flag, u})
		}
	}
	add("--listen-client-urls", c.ListenClientURLs)
	add("--listen-client-http-urls", c.ListenClientHTTPURLs)
	add("--listen-peer-urls", c.ListenPeerURLs)
	return list
}

// Exposed returns the non-loopback listeners that do not use TLS, each as "flag URL". It omits
// metrics listeners, which reveal no stored data.
func (c *Config) Exposed() (open []string) {
	for _, l := range c.storeListeners() {
		if !isTLS(l.url) && !isLocalURL(l.url) {
			open = append(open, l.String())
		}
	}
	return open
}

// admitsStrangers reports whether a client without a certificate can connect from the network.
func (c *Config) admitsStrangers() bool {
	return slices.ContainsFunc(slices.Concat(c.ListenClientURLs, c.ListenClientHTTPURLs), func(u string) bool {
		return !isLocalURL(u) && !(isTLS(u) && c.TLS.Verifies())
	})
}

var errNoClientAuth = errors.New("--client-cert-auth: a new cluster that is reachable over the network must " +
	"authenticate its clients: set this flag with --trusted-ca-file, or set --initial-root-password-file, " +
	"or set --allow-insecure")

// CheckBootstrap returns the error of [Open] for a new cluster that would have to refuse all of its
// network clients. Any other member learns only from its data whether authentication is enabled.
func (c *Config) CheckBootstrap() error {
	if !c.FoundsNow() {
		return nil
	}
	if c.InitialRootPasswordFile != "" {
		_, err := c.rootPassword()
		return err
	}
	if c.admitsStrangers() && !c.AllowInsecure {
		return errNoClientAuth
	}
	return nil
}

// isLocalURL reports whether a listen URL is reachable only from this machine.
func isLocalURL(s string) bool {
	u, err := url.Parse(s)
	return err != nil || strings.HasPrefix(u.Scheme, "unix") || access.IsLocalHost(u.Hostname())
}

// authState is unknown until the member serves clients.
func (s *Server) authState() access.AuthState {
	if !chanutil.IsClosed(s.authKnown) {
		return access.AuthState{}
	}
	users := s.node.View().Auth
	return access.AuthState{Known: true, Enabled: users.Enabled, Revision: users.Revision}
}

// reportStrangers tells the operator of a ready member how it treats network clients without a
// certificate, if authentication is disabled.
func (s *Server) reportStrangers() {
	switch {
	case s.authState().Enabled || !s.cfg.admitsStrangers():
	case s.cfg.AllowInsecure:
		s.log.Warn("this member does not authenticate clients, so anyone who can connect can read and write all data")
	default:
		s.log.Warn(access.ErrAuthDisabled.Error())
	}
}

// guard marks a remote client without a certificate as one that needs a login. The client's address
// decides, and not the listener's, because a gateway brings remote clients to loopback listeners.
func (m *portMux) guard(conn net.Conn, client access.Client) (net.Conn, access.Client) {
	if m.authState == nil || !access.IsRemote(conn) {
		return conn, client
	}
	client.NeedsLogin = true
	return access.Guard(conn, m.authState), client
}

// mayRefuseWrongly reports whether a client would be refused by a member that may only have to catch
// up to find authentication enabled. Such a client is disconnected, so that it tries another member.
func (m *portMux) mayRefuseWrongly(c *access.Conn) bool {
	return m.authState != nil && c.NeedsLogin && !chanutil.IsClosed(m.ready) && !m.authState().Enabled
}
