package server

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"weak"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/issuer"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/certmetric"
)

// watchCertificates publishes the expiry of the member's certificates, applies the revocation lists
// to open connections, and prepares to track the connections that depend on the cluster's state.
func (s *Server) watchCertificates(registry prometheus.Registerer) error {
	nextCA := func(id *pki.Identity) certmetric.Func {
		return func() *x509.Certificate { return certmetric.NextCA(id.Authorities(), certclock.Now()) }
	}
	if id := s.ids.client; id != nil {
		s.wg.Go(func() { id.CloseRevoked(s.ctx) })
		s.certificates.Add(certmetric.Server, id.Leaf)
		s.certificates.Add(certmetric.CA, nextCA(id))
		if s.cfg.TLS.Verifies() {
			s.tlsClients = &tlsClients{log: s.log, open: map[*tlsClient]struct{}{}}
		}
		if s.cfg.managed.client {
			s.tlsClients.roots = id.Authorities
		}
	}
	if id := s.ids.peer; id != nil {
		s.wg.Go(func() { id.CloseRevoked(s.ctx) })
		s.certificates.Add(certmetric.Peer, id.Leaf)
		s.certificates.Add(certmetric.Peer, id.ClientLeaf)
		s.certificates.Add(certmetric.PeerCA, nextCA(id))
		if s.cfg.managed.peer {
			s.tlsPeers = &tlsPeers{id: id, log: s.log, open: map[weak.Pointer[tls.Conn]]struct{}{}}
		}
	}
	if err := registry.Register(&s.certificates); err != nil {
		return fmt.Errorf("cannot register the certificate metrics: %w", err)
	}
	return nil
}

// newIssuer creates the member's issuer, which is idle until the cluster has CAs.
func (s *Server) newIssuer(registry prometheus.Registerer) (err error) {
	c := &s.cfg
	n, ok := s.node.(*node.Node)
	if !ok {
		return fmt.Errorf("the issuer needs a *node.Node, but OpenNode returned a %T", s.node)
	}
	connections := func() []*x509.Certificate { return nil }
	if s.tlsClients != nil {
		connections = s.tlsClients.leaves
	}
	s.issuer, err = issuer.New(issuer.Config{
		Dir: c.keyringDir(), Name: c.Name, Hosts: c.certificateHosts(),
		ManualFiles:        !c.managed.client || !c.managed.peer,
		PeersAuthenticated: c.PeerTLS.Demands() && !slices.ContainsFunc(c.ListenPeerURLs, func(u string) bool { return !isTLS(u) }),
		ClientCertAuth:     c.TLS.ClientAuth,
		InheritedCertAuth:  c.hasInheritedCertAuth(),
		OnSuccessor:        s.insight.noteSuccessor,
		History:            s.insight.History,
		Node:               n, Connections: connections, WireError: v3rpc.Status, Logger: s.log, Registerer: registry,
	})
	if err == nil {
		s.insight.issuer.Store(s.issuer)
		s.certificates.AddFailures(s.issuer.RenewalFailures)
	}
	return err
}

var errNoEnrollmentYet = errors.New("the member cannot serve enrollment until it has started and has the cluster's CA keys")

// enrollServer implements muxTLS.enrollment. A client gives up if no member offers enrollment, so a
// member denies it only once it knows that its cluster has no CAs.
func (s *Server) enrollServer() (enrollServer, error) {
	if !chanutil.IsClosed(s.mux.serving) {
		return nil, errNoEnrollmentYet
	}
	if s.issuer.Active() {
		return s.issuer, nil
	}
	if v := s.node.View(); v.Auth.Trust() != nil || len(v.Members) == 0 {
		return nil, errNoEnrollmentYet
	}
	return nil, nil
}
