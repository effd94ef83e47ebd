package pki

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
)

// caDir is a directory with a CA and the certificates that it has issued.
type caDir struct {
	dir string
	*Authority
}

func newCADir(t *testing.T, name string) caDir {
	t.Helper()
	a, err := NewAuthority(name, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	f := caDir{t.TempDir(), a}
	if err := a.Save(f.path("ca.crt"), f.path("ca.key")); err != nil {
		t.Fatal(err)
	}
	return f
}

func (f caDir) path(name string) string { return filepath.Join(f.dir, name) }

func (f caDir) issue(t *testing.T, name string, valid time.Duration, hosts ...string) {
	t.Helper()
	i, err := f.Issue(Request{CommonName: name, Hosts: hosts, Valid: valid})
	if err == nil {
		err = i.Save(f.path(name+".crt"), f.path(name+".key"))
	}
	if err != nil {
		t.Fatal(err)
	}
}

func (f caDir) open(t *testing.T, name string, change func(*Config)) *Identity {
	t.Helper()
	cfg := Config{Cert: f.path(name + ".crt"), Key: f.path(name + ".key"), CA: f.path("ca.crt")}
	if change != nil {
		change(&cfg)
	}
	id, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// handshake performs a TLS handshake between client and server. It returns each side's error after
// passing it through Explain.
func handshake(t *testing.T, server, client *Identity) (served, connected error) {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer lis.Close()
	done := make(chan error, 1)
	go func() {
		conn, err := lis.Accept()
		if err == nil {
			defer conn.Close()
			s := tls.Server(conn, server.Server())
			if err = s.Handshake(); err == nil {
				_, err = s.Write([]byte("hello"))
			}
		}
		done <- Explain(err)
	}()
	conn, err := net.Dial("tcp", lis.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	c := tls.Client(conn, client.Client("127.0.0.1"))
	_, err = io.ReadFull(c, make([]byte, 5)) // a rejected certificate fails this read
	return <-done, Explain(err)
}

func TestHandshakeErrorsAreExplainedOnBothSides(t *testing.T) {
	ours, foreign := newCADir(t, "ours"), newCADir(t, "foreign")
	ours.issue(t, "server", time.Hour, "127.0.0.1")
	ours.issue(t, "good", time.Hour)
	ours.issue(t, "old", -time.Minute)
	ours.issue(t, "stolen", time.Hour)
	foreign.issue(t, "stranger", time.Hour)
	if err := ours.Revoke(ours.path("crl"), ours.path("stolen.crt")); err != nil {
		t.Fatal(err)
	}
	server := ours.open(t, "server", func(c *Config) { c.CRL = ours.path("crl") })
	trusting := func(c *Config) { c.CA = ours.path("ca.crt") }
	for _, c := range []struct {
		name              string
		client            *Identity
		served, connected string
	}{
		{"good", ours.open(t, "good", nil), "", ""},
		{"expired", ours.open(t, "old", nil), "certificate has expired", "expired certificate"},
		{"revoked", ours.open(t, "stolen", nil), "revoked: CN=stolen", "rejected the local certificate as revoked"},
		{"foreign", foreign.open(t, "stranger", trusting), "is from an untrusted CA", "does not trust the CA"},
		{"of a client who trusts others", ours.open(t, "good", func(c *Config) { c.CA = foreign.path("ca.crt") }), "bad certificate", "is from an untrusted CA"},
	} {
		served, connected := handshake(t, server, c.client)
		for want, err := range map[string]error{c.served: served, c.connected: connected} {
			if (want == "") != (err == nil) || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%s: served: %v; connected: %v; want %q", c.name, served, connected, want)
			}
		}
	}
}

func TestFilesMayHaveAByteOrderMark(t *testing.T) {
	f := newCADir(t, "ours")
	f.issue(t, "m1", time.Hour, "127.0.0.1")
	for _, name := range []string{"ca.crt", "m1.crt", "m1.key"} {
		b, err := os.ReadFile(f.path(name))
		if err == nil {
			err = os.WriteFile(f.path(name), append([]byte("\ufeff"), b...), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	m1 := f.open(t, "m1", nil)
	if served, connected := handshake(t, m1, m1); served != nil || connected != nil {
		t.Errorf("%v, %v", served, connected)
	}

	wide := []byte("\xff\xfe")
	for _, b := range bytes.TrimPrefix(must.Get(os.ReadFile(f.path("m1.key"))), []byte("\ufeff")) {
		wide = append(wide, b, 0)
	}
	must.Do(t, os.WriteFile(f.path("m1.key"), wide, 0o600))
	m1 = f.open(t, "m1", nil)
	if served, connected := handshake(t, m1, m1); served != nil || connected != nil {
		t.Errorf("with a key in UTF-16: %v, %v", served, connected)
	}
}

func TestAllowedNamesRestrictClients(t *testing.T) {
	f := newCADir(t, "ours")
	f.issue(t, "m1", time.Hour, "127.0.0.1", "m1.example.com")
	client := f.open(t, "m1", nil)
	for _, c := range []struct {
		names, hosts []string
		ok           bool
	}{
		{[]string{"m2", "m1"}, nil, true},
		{nil, []string{"m1.example.com"}, true},
		{[]string{"m2"}, []string{"m1.example.com"}, true},
		{[]string{"m2"}, []string{"m2.example.com"}, false},
	} {
		served, _ := handshake(t, f.open(t, "m1", func(cfg *Config) { cfg.AllowedNames, cfg.AllowedHosts = c.names, c.hosts }), client)
		if c.ok != (served == nil) || !c.ok && !errors.Is(served, ErrName) {
			t.Errorf("%v %v: %v", c.names, c.hosts, served)
		}
	}
}

func TestChangedFilesAreReloadedOnceValid(t *testing.T) {
	old, next := newCADir(t, "old"), newCADir(t, "next")
	old.issue(t, "m", time.Hour, "127.0.0.1")
	next.issue(t, "m", time.Hour, "127.0.0.1")
	server, client := old.open(t, "m", nil), next.open(t, "m", nil)
	if served, _ := handshake(t, server, client); served == nil {
		t.Fatal("a client from an untrusted CA was accepted")
	}
	// Replace one file at a time, as an operator would, with a half-written file in between.
	copyFile := func(from, to string) {
		t.Helper()
		b, err := os.ReadFile(from)
		if err == nil {
			err = os.WriteFile(to, b, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	copyFile(next.path("m.crt"), old.path("m.crt"))
	if served, connected := handshake(t, server, old.open(t, "m", func(c *Config) { c.Cert, c.Key = "", ""; c.Auto = true })); connected == nil || served == nil {
		t.Error("a client without a valid certificate was accepted")
	}
	if got := server.current().own.Leaf.Issuer.CommonName; got != "old" {
		t.Errorf("a certificate without its key is used, from %q", got)
	}
	copyFile(next.path("m.key"), old.path("m.key"))
	copyFile(next.path("ca.crt"), old.path("ca.crt"))
	if served, connected := handshake(t, server, client); served != nil || connected != nil {
		t.Errorf("after the change: %v, %v", served, connected)
	}
}

func TestAutomaticCertificatesEncryptWithoutAuthenticating(t *testing.T) {
	auto := func() *Identity {
		id, err := Open(Config{Auto: true}, "127.0.0.1")
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	if served, connected := handshake(t, auto(), auto()); served != nil || connected != nil {
		t.Errorf("%v, %v", served, connected)
	}
}
