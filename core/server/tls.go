package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/process/config"
)

// identities holds the member's TLS identities for clients and for peers. Either is nil if the
// member has no certificate for that side.
type identities struct{ client, peer *pki.Identity }

func (c *Config) identities() (ids identities, err error) {
	c.PeerTLS.CipherSuites, c.PeerTLS.MinVersion, c.PeerTLS.MaxVersion = c.TLS.CipherSuites, c.TLS.MinVersion, c.TLS.MaxVersion
	c.PeerTLS.AutoValid = c.TLS.AutoValid
	for _, l := range []struct {
		flag string
		side tlsSide
		urls []string
		to   **pki.Identity
	}{
		{"--cert-file", c.tlsSides()[0], slices.Concat(c.ListenClientURLs, c.ListenClientHTTPURLs, c.AdvertiseClientURLs), &ids.client},
		{"--peer-cert-file", c.tlsSides()[1], slices.Concat(c.ListenPeerURLs, c.InitialAdvertisePeerURLs), &ids.peer},
	} {
		cfg := *l.side.cfg
		if !cfg.Used() {
			continue
		}
		cfg.Logger = c.Logger
		id, err := pki.Open(cfg, hostsOf(l.urls)...)
		switch {
		case err == nil:
			*l.to = id
		// The member is not new and has no TLS listeners on this side, so it can run without the
		// certificate.
		case len(l.side.secure) == 0 && !c.FoundsNow():
			c.Logger.Warn(l.flag+": cannot load the certificate; continuing without TLS", "error", err)
		default:
			return ids, config.Invalid(fmt.Errorf("%s: %w", l.flag, err))
		}
	}
	return ids, nil
}

// CheckKeys returns the errors that [Open] would return for the certificates and keys that the
// operator provides. It writes nothing. The caller must call [Config.Prepare] first.
func (c *Config) CheckKeys() error {
	s := &Server{cfg: *c}
	s.cfg.Logger = slog.New(slog.DiscardHandler)
	for _, side := range s.cfg.tlsSides() {
		if strings.HasPrefix(side.cfg.Cert, c.keyringDir()) {
			*side.cfg = pki.Config{} // the member issues this certificate when it starts
		}
	}
	_, tlsErr := s.cfg.identities()
	_, tokenErr := s.newUsers()
	return errors.Join(tlsErr, tokenErr)
}

// hostsOf returns the distinct host names and addresses in urls.
func hostsOf(urls []string) (hosts []string) {
	for _, s := range urls {
		if u, err := url.Parse(s); err == nil && u.Hostname() != "" && !slices.Contains(hosts, u.Hostname()) {
			hosts = append(hosts, u.Hostname())
		}
	}
	return hosts
}

// securePeers enables TLS for peer listeners and connections whose URLs require it.
func securePeers(nc *node.Config, c *Config, id *pki.Identity) {
	if id == nil {
		return
	}
	for i, u := range c.ListenPeerURLs {
		if isTLS(u) {
			nc.PeerListeners[i] = tlsListener{Listener: nc.PeerListeners[i], config: id.Server()}
		}
	}
	dial := transport.DialTLS(id.Client)
	nc.Dial = func(ctx context.Context, url string) (net.Conn, error) {
		conn, err := dial(ctx, url)
		if t, ok := conn.(*tls.Conn); ok && err == nil {
			if err := id.TrackOutgoing(t); err != nil {
				t.NetConn().Close()
				return nil, err
			}
		}
		return conn, err
	}
	if c.PeerTLS.Demands() && !c.PeerSkipSAN && len(c.PeerTLS.AllowedNames) == 0 && len(c.PeerTLS.AllowedHosts) == 0 {
		nc.Vouch = verifyPeerHost
	}
}

// verifyPeerHost rejects a peer unless its certificate is valid for a host in one of the URLs that
// the peer claims as its own. Otherwise anyone with a certificate from the same CA, such as a
// client, could act as a member.
func verifyPeerHost(conn net.Conn, urls []string) error {
	t, ok := conn.(*tls.Conn)
	if !ok {
		return nil // a listener without TLS
	}
	certs := t.ConnectionState().PeerCertificates
	if len(certs) == 0 {
		return pki.ErrName
	}
	err := errors.New("the peer sent no URL")
	for _, host := range hostsOf(urls) {
		if err = certs[0].VerifyHostname(host); err == nil {
			return nil
		}
	}
	return fmt.Errorf("%w: a peer certificate must be valid for the host in the peer URL, or its name must be in --peer-cert-allowed-cn: %w", pki.ErrName, err)
}
