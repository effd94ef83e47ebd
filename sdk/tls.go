package sdk

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/internal/textfile"
)

// TLSFiles makes a [Config.TLSFrom] of the files that [LoadTLS] takes.
func TLSFiles(ca, cert, key string) func() (*tls.Config, error) {
	return func() (*tls.Config, error) { return LoadTLS(ca, cert, key) }
}

// LoadTLS makes a [Config.TLS] of PEM files as they are now: authorities to verify members with (empty: the system's),
// and a client certificate with its key (empty: none). For a client that outlives its certificates use [TLSFiles].
func LoadTLS(ca, cert, key string) (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if ca != "" {
		pem, err := readPEM(ca)
		if err != nil {
			return nil, err
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s: no certificate in it: give a PEM file", ca)
		}
	}
	if cert == "" && key == "" {
		return cfg, nil
	}
	if cert == "" || key == "" {
		return nil, fmt.Errorf("client certificate %q and key %q: give both", cert, key)
	}
	c, err := readPEM(cert)
	k, keyErr := readPEM(key)
	if err = errors.Join(err, keyErr); err != nil {
		return nil, fmt.Errorf("client certificate %s with key %s: %w", cert, key, err)
	}
	pair, err := tls.X509KeyPair(c, k)
	if err != nil {
		return nil, fmt.Errorf("client certificate %s with key %s: %w", cert, key, err)
	}
	// Shown whatever authorities the member names, which can then say what is wrong with it.
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return cfg, nil
}

// readPEM reads a file that an editor may have saved: behind a byte order mark, a first certificate wouldn't be found.
func readPEM(file string) ([]byte, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if b, err = textfile.Unmark(b); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return b, nil
}

// secured is how connections to endpoints that speak TLS are made. With no configuration of one's own the system's
// authorities are trusted.
func secured(cfg *Config, log *slog.Logger) (credentials.TransportCredentials, error) {
	switch {
	case cfg.TLSFrom != nil:
		first, err := cfg.TLSFrom()
		if err != nil {
			return nil, err
		}
		r := &renewed{TransportCredentials: credentials.NewTLS(first), from: cfg.TLSFrom, log: log}
		r.last.Store(&r.TransportCredentials)
		return r, nil
	case cfg.TLS != nil:
		return credentials.NewTLS(cfg.TLS), nil
	}
	return credentials.NewTLS(&tls.Config{MinVersion: tls.VersionTLS12}), nil
}

// renewed asks for its configuration at each handshake. What is embedded answers all else.
type renewed struct {
	credentials.TransportCredentials
	from func() (*tls.Config, error)
	last atomic.Pointer[credentials.TransportCredentials]
	log  *slog.Logger

	conns sync.Map // the latest net.Conn to each member, by authority and address
}

func (r *renewed) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	r.conns.Store(fmt.Sprint(authority, " ", conn.RemoteAddr()), conn)
	if t, err := r.from(); err != nil { // half written, perhaps
		r.log.Warn("sdk: changed TLS settings are not used yet; the last ones go on", "error", err)
	} else {
		c := credentials.NewTLS(t)
		r.last.Store(&c)
	}
	return (*r.last.Load()).ClientHandshake(ctx, authority, conn)
}

// Clone gives the same: nothing here is changed from outside.
func (r *renewed) Clone() credentials.TransportCredentials { return r }

// RenewTLS closes the connections that were made with [Config.TLSFrom], so that replaced
// certificates take effect now instead of at the next connection. Calls in progress are handled as
// after any lost connection. Without TLSFrom it does nothing.
func (c *Client) RenewTLS() {
	r, ok := c.conn.secured.(*renewed)
	if !ok {
		return
	}
	for _, conn := range r.conns.Range {
		_ = conn.(net.Conn).Close() // it may be closed already
	}
}
