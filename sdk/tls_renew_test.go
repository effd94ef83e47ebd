package sdk

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/http/httptest"
	"testing"
)

// A probe's temporary connection may overlap with the lasting one to the same member.
func TestRenewTLSClosesEveryConnectionToAMember(t *testing.T) {
	member := httptest.NewUnstartedServer(nil)
	member.EnableHTTP2 = true
	member.StartTLS()
	defer member.Close()
	roots := x509.NewCertPool()
	roots.AddCert(member.Certificate())
	creds, err := tlsCredentials(&Config{TLSFrom: func() (*tls.Config, error) {
		return &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, nil
	}}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	connect := func() net.Conn {
		address := member.Listener.Addr().String()
		raw, err := new(net.Dialer).DialContext(t.Context(), "tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		conn, _, err := creds.ClientHandshake(t.Context(), address, raw)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	lasting := connect()
	connect().Close()

	(&Client{conn: &failover{tlsCreds: creds}}).RenewTLS()
	if _, err := lasting.Write([]byte("x")); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a write on the lasting connection returned %v", err)
	}
	for range creds.(*reloadingCredentials).conns.Range {
		t.Error("a closed connection is still remembered")
	}
}
