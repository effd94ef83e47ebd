package pki

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"runtime"
	"time"
	"weak"

	"github.com/musterhq/muster/internal/base/retry"
)

// A connection is one whose remote side has passed the revocation list.
//
// HTTP servers and the transport need a *tls.Conn unwrapped, and so cannot report when they close
// it. An Identity therefore holds only weak pointers to its connections, and the tls.Conn keeps its
// connection alive.
type connection struct {
	raw   net.Conn // closing it does not wait for the remote side
	chain []*x509.Certificate
}

// trackIncoming makes t, the configuration of the incoming connection raw, track that connection.
func (id *Identity) trackIncoming(t *tls.Config, raw net.Conn) {
	verify := t.VerifyConnection
	if id.cfg.CRL == "" || verify == nil {
		return
	}
	c := &connection{raw: raw} // a tls.Conn keeps its configuration, and thereby c
	t.VerifyConnection = func(s tls.ConnectionState) error {
		if err := verify(s); err != nil {
			return err
		}
		c.chain = s.PeerCertificates
		return id.track(c)
	}
}

// TrackOutgoing makes [Identity.CloseRevoked] cover a connection that has completed its handshake
// with a result of [Identity.Client]. It returns ErrRevoked if the server has been revoked since.
func (id *Identity) TrackOutgoing(t *tls.Conn) error {
	if id.cfg.CRL == "" {
		return nil
	}
	c := &connection{raw: t.NetConn(), chain: t.ConnectionState().PeerCertificates}
	runtime.AddCleanup(t, func(*connection) {}, c) // keeps c alive for as long as t
	return id.track(c)
}

// track adds c, unless the list was reloaded during its handshake and now rejects it.
func (id *Identity) track(c *connection) error {
	if len(c.chain) == 0 {
		return nil
	}
	id.mu.Lock()
	defer id.mu.Unlock()
	if err := id.mu.now.revoked.check(c.chain); err != nil {
		return err
	}
	ref := weak.Make(c)
	id.mu.open[ref] = struct{}{}
	runtime.AddCleanup(c, id.forget, ref)
	return nil
}

func (id *Identity) forget(ref weak.Pointer[connection]) {
	id.mu.Lock()
	defer id.mu.Unlock()
	delete(id.mu.open, ref)
}

// listInterval is how often CloseRevoked looks for a changed list.
const listInterval = 250 * time.Millisecond

// CloseRevoked closes each open connection whose remote certificate joins the revocation list,
// until ctx is done. It returns at once if there is no list.
func (id *Identity) CloseRevoked(ctx context.Context) {
	var swept *material
	for id.cfg.CRL != "" && retry.Sleep(ctx, listInterval) {
		m := id.current()
		if m == swept {
			continue
		}
		swept = m
		for c, reason := range id.takeRevoked(m.revoked) {
			if c.raw.Close() == nil { // it may have ended long ago
				id.cfg.Logger.Info("closed a connection", "reason", reason, "remote-addr", c.raw.RemoteAddr())
			}
		}
	}
}

// takeRevoked stops tracking the connections that list rejects, and returns them with the reasons.
func (id *Identity) takeRevoked(list revoked) map[*connection]error {
	id.mu.Lock()
	defer id.mu.Unlock()
	taken := map[*connection]error{}
	for ref := range id.mu.open {
		if c := ref.Value(); c != nil {
			if err := list.check(c.chain); err != nil {
				taken[c] = err
				delete(id.mu.open, ref)
			}
		}
	}
	return taken
}
