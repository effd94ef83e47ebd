package sdk

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/internal/files/textfile"
)

// TLSFiles returns a function for [Config.TLSFrom] that calls [LoadTLS] with the given files.
func TLSFiles(ca, cert, key string) func() (*tls.Config, error) {
	return func() (*tls.Config, error) { return LoadTLS(ca, cert, key) }
}

// LoadTLS reads PEM files and returns a configuration for [Config.TLS]. ca holds the CA
// certificates that verify members; if it is empty, the system's CAs are used. cert and key are an
// optional client certificate and its key. Use [TLSFiles] to pick up renewed certificates.
func LoadTLS(ca, cert, key string) (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if ca != "" {
		pem, err := textfile.ReadPEM(ca)
		if err != nil {
			return nil, err
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s contains no certificate; use a PEM file", ca)
		}
	}
	if cert == "" && key == "" {
		return cfg, nil
	}
	if cert == "" || key == "" {
		return nil, fmt.Errorf("client certificate %q and key %q: both are required", cert, key)
	}
	c, err := textfile.ReadPEM(cert)
	k, keyErr := textfile.ReadPEM(key)
	var pair tls.Certificate
	if err = errors.Join(err, keyErr); err == nil {
		pair, err = tls.X509KeyPair(c, k)
	}
	if err != nil {
		return nil, fmt.Errorf("client certificate %s with key %s: %w", cert, key, err)
	}
	// Always present the certificate, even if the member does not list its CA, so that the member
	// can report why it is rejected.
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return cfg, nil
}

// tlsCredentials returns the credentials for TLS endpoints. By default they trust the system's CAs.
func tlsCredentials(cfg *Config, log *slog.Logger) (credentials.TransportCredentials, error) {
	switch {
	case cfg.TLSFrom != nil:
		first, err := cfg.TLSFrom()
		if err != nil {
			return nil, err
		}
		r := &reloadingCredentials{TransportCredentials: credentials.NewTLS(first), from: cfg.TLSFrom, log: log}
		r.last.Store(&r.TransportCredentials)
		return r, nil
	case cfg.TLS != nil:
		return credentials.NewTLS(cfg.TLS), nil
	}
	return credentials.NewTLS(&tls.Config{MinVersion: tls.VersionTLS12}), nil
}

// reloadingCredentials reloads its TLS configuration for each handshake.
type reloadingCredentials struct {
	credentials.TransportCredentials
	from func() (*tls.Config, error)
	last atomic.Pointer[credentials.TransportCredentials]
	log  *slog.Logger

	conns sync.Map // the keys are the open connections, as *trackedConn
}

// A trackedConn removes itself from a set when it is closed.
type trackedConn struct {
	net.Conn
	set *sync.Map
}

func (c *trackedConn) Close() error {
	c.set.Delete(c)
	return c.Conn.Close()
}

func (r *reloadingCredentials) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn = &trackedConn{conn, &r.conns}
	r.conns.Store(conn, nil)
	t, err := r.from()
	if err != nil { // reloading may fail while the files are being written
		r.log.Warn("sdk: cannot reload the TLS settings; using the previous ones", "error", err)
		return (*r.last.Load()).ClientHandshake(ctx, authority, conn)
	}
	c := credentials.NewTLS(t)
	r.last.Store(&c)
	return c.ClientHandshake(ctx, authority, conn)
}

// Clone returns r, because callers never modify it.
func (r *reloadingCredentials) Clone() credentials.TransportCredentials { return r }

// RenewTLS closes the connections that were made with [Config.TLSFrom], so that replaced
// certificates take effect now instead of at the next connection. Calls in progress are handled as
// after any lost connection. Without TLSFrom it does nothing.
func (c *Client) RenewTLS() {
	r, ok := c.conn.tlsCreds.(*reloadingCredentials)
	if !ok {
		return
	}
	for conn := range r.conns.Range {
		_ = conn.(net.Conn).Close() // the connection may be closed already
	}
}
