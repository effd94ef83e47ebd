package server

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"slices"
	"syscall"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/manualcert"
)

// A muxTLS decides how the port mux handles TLS connections.
type muxTLS struct {
	ctx           context.Context // done when the member closes
	id            *pki.Identity
	useCommonName bool        // a manually issued certificate's common name is the user name
	clients       *tlsClients // nil unless the port verifies certificates
	// enrollment returns the server of the enrollment exchange. It returns nil if the member does
	// not offer enrollment, and an error if the member does not know yet.
	enrollment func() (enrollServer, error)
}

// An enrollServer serves the enrollment exchange. *issuer.Issuer implements it.
type enrollServer interface {
	TLSConfig() *tls.Config
	Serve(context.Context, *tls.Conn)
}

// handshake performs the TLS handshake on c. If the client asks for enrollment, it also returns the
// server that must receive the connection. Such a client's certificate has not been verified.
func (m *muxTLS) handshake(c *clientConn, timeout time.Duration) (t *tls.Conn, enroller enrollServer, err error) {
	defer c.endTurn()
	if err := c.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, nil, err
	}
	// Most of a crowd's handshakes are abandoned, so even the parsing waits for the turn.
	if err = c.sniffRecord(); err == nil {
		err = c.awaitTurn(m.ctx)
	}
	t = tls.Server(c, &tls.Config{
		MinVersion: tls.VersionTLS12,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (_ *tls.Config, err error) {
			if slices.Equal(hello.SupportedProtos, []string{"h2"}) && !c.awaitServing() {
				return nil, errAbandoned
			}
			if err := c.awaitTurn(m.ctx); err != nil { // a ClientHello of several records has lost its turn
				return nil, err
			}
			if slices.Contains(hello.SupportedProtos, enroll.Protocol) {
				if enroller, err = m.enrollment(); err != nil {
					return nil, err
				}
			}
			if enroller == nil {
				return m.ordinary(c), nil
			}
			return enroller.TLSConfig(), nil
		},
	})
	if err == nil {
		err = t.Handshake()
	}
	if clientLeft(err) {
		return nil, nil, err
	} else if err != nil {
		return nil, nil, handshakeError{pki.Explain(err)}
	}
	return t, enroller, t.SetDeadline(time.Time{})
}

// clientLeft reports whether a handshake failed because the client closed the connection without an
// alert. The SDK does that when another member has answered first.
func clientLeft(err error) bool {
	return errors.Is(err, errAbandoned) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// ordinary returns the configuration for a gRPC or HTTP client. A client that offers only
// enrollment receives the alert "no application protocol".
func (m *muxTLS) ordinary(c *clientConn) *tls.Config {
	// Prefer HTTP/1 for clients that offer it. grpc's transport serves only gRPC, and gRPC clients
	// offer only HTTP/2.
	config := m.id.Handshake(c, "http/1.1", "h2")
	if config.ClientAuth == tls.VerifyClientCertIfGiven && m.clients.authDisabled() {
		// The TLS alert tells the client why it is refused.
		config.ClientAuth = tls.RequireAndVerifyClientCert
	}
	return config
}

// identify describes the client of a connection. An enrolled certificate always names its identity,
// and never does so without its key.
func (m *muxTLS) identify(state tls.ConnectionState) access.Client {
	client := access.Client{Secure: true}
	if len(state.VerifiedChains) == 0 {
		client.NeedsLogin = m.clients != nil
		return client
	}
	if leaf := state.VerifiedChains[0][0]; enroll.IsEnrolled(leaf) {
		client.CommonName, client.Key = leaf.Subject.CommonName, enroll.KeyOf(leaf)
	} else if m.useCommonName {
		client.CommonName, client.Manual = leaf.Subject.CommonName, manualcert.ValidityOf(state.VerifiedChains)
	}
	return client
}
