package server

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// certificates writes a CA and a server certificate for 127.0.0.1.
func certificates(t *testing.T) pki.Config {
	t.Helper()
	dir := t.TempDir()
	c := pki.Config{Cert: filepath.Join(dir, "s.crt"), Key: filepath.Join(dir, "s.key"), CA: filepath.Join(dir, "ca.crt")}
	a, err := pki.NewAuthority("test", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	i, err := a.Issue(pki.Request{CommonName: "m1", Hosts: []string{"127.0.0.1"}, Valid: time.Hour})
	if err == nil {
		err = i.Save(c.Cert, c.Key)
	}
	if err == nil {
		err = a.Save(c.CA, filepath.Join(dir, "ca.key"))
	}
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestNewClusterOnANetworkRequiresClientAuth(t *testing.T) {
	cfg := Default()
	cfg.DataDir = t.TempDir()
	cfg.ListenClientURLs = []string{"https://192.0.2.1:2379"}
	cfg.TLS.Auto = true
	if err := cfg.CheckBootstrap(); err == nil || !strings.Contains(err.Error(), "--client-cert-auth") {
		t.Errorf("TLS without client authentication: %v", err)
	}
	for name, change := range map[string]func(*Config){
		"with certificates": func(c *Config) { c.TLS = certificates(t) },
		"on loopback":       func(c *Config) { c.ListenClientURLs = []string{"https://127.0.0.1:2379", "unix:///x"} },
		"with users":        func(c *Config) { c.InitialRootPasswordFile = passwordFile(t, "x\n") },
		"existing cluster":  func(c *Config) { c.DataDir = t.TempDir(); makeDirs(t, c.DataDir, "checkpoints/1.db") },
	} {
		c := cfg
		change(&c)
		if err := c.CheckBootstrap(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	for content, want := range map[string]string{
		"\nx": "the first line is empty", "\xef\xbb\xbf\r\n": "the first line is empty", strings.Repeat("ä", 37): "has 74 bytes: use at most 72",
		"\xff\xfep\x00w": "save it as UTF-8", "p\xe4ssword": "not valid UTF-8: save it as UTF-8",
	} {
		cfg.InitialRootPasswordFile = passwordFile(t, content)
		if err := cfg.CheckBootstrap(); err == nil || !strings.Contains(err.Error(), cfg.InitialRootPasswordFile) ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", content, err, want)
		}
	}
	for content, want := range map[string]string{"\xef\xbb\xbfpässword\r\n": "pässword", "two words ": "two words ", strings.Repeat("x", 72): strings.Repeat("x", 72)} {
		cfg.InitialRootPasswordFile = passwordFile(t, content)
		if got, err := cfg.rootPassword(); got != want || err != nil {
			t.Errorf("%q: %q, %v", content, got, err)
		}
	}
}

// Members must authenticate each other even if only some of their token files have a byte order
// mark.
func TestJoinTokensIgnoreByteOrderMark(t *testing.T) {
	const secret = "0123456789abcdef0123"
	cfg := Default()
	cfg.DataDir = t.TempDir()
	for _, content := range []string{secret, "\ufeff" + secret + "\r\n"} {
		cfg.JoinTokenFile = passwordFile(t, content)
		tokens, err := cfg.JoinTokens()
		if err != nil || len(tokens) != 2 || string(tokens[0]) != secret || string(tokens[1]) != "\ufeff"+secret {
			t.Errorf("%q: %q, %v", content, tokens, err)
		}
	}
	cfg.JoinTokenFile = passwordFile(t, "\xff\xfe0\x001\x002\x003\x004\x005\x006\x007\x008\x009\x00")
	if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), "--join-token-file") || !strings.Contains(err.Error(), "save it as UTF-8") {
		t.Errorf("UTF-16: %v", err)
	}
}

func makeDirs(t *testing.T, dir, path string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Join(dir, path), 0o700); err != nil {
		t.Fatal(err)
	}
}

// Some settings are rejected when a new cluster is created. They must not prevent a member of an
// existing cluster from starting.
func TestExistingMemberStartsDespiteBootstrapErrors(t *testing.T) {
	slot.Parallel(t)
	cfg, log := testConfig(t)
	// A directory with only lost+found, as on a new volume, counts as empty.
	makeDirs(t, cfg.DataDir, "lost+found")
	cfg.ListenPeerURLs = []string{"unix://" + filepath.Join(t.TempDir(), "peer")}
	settings := map[string]struct {
		change func(*Config)
		says   string
	}{
		"a certificate without a key":   {func(c *Config) { c.TLS.Cert = "/nowhere.crt" }, "--key-file"},
		"an authority that isn't there": {func(c *Config) { c.PeerTLS.ClientAuth = true }, "--peer-trusted-ca-file"},
		"unreadable certificates":       {func(c *Config) { c.PeerTLS.Cert, c.PeerTLS.Key = "/nowhere.crt", "/nowhere.key" }, "/nowhere.crt"},
		"founders nowhere":              {func(c *Config) { c.Founders.Token = "x" }, "--discovery-endpoints"},
	}
	for name, c := range settings {
		now := cfg
		c.change(&now)
		if _, err := Open(t.Context(), now); err == nil || !strings.Contains(err.Error(), c.says) {
			t.Fatalf("a new cluster %s: %v, want it refused for %s", name, err, c.says)
		}
	}
	closeServer(t, open(t, cfg))
	for name, c := range settings {
		now := cfg
		c.change(&now)
		closeServer(t, open(t, now))
		if !log.has(c.says) {
			t.Errorf("%s: no warning names %s", name, c.says)
		}
	}
	cfg.WALDir = filepath.Join(t.TempDir(), "elsewhere")
	closeServer(t, open(t, cfg))
	if !log.has("--wal-dir") {
		t.Error("no warning says where the log is")
	}
}

func TestIneffectiveTLSSettingsWarn(t *testing.T) {
	files := certificates(t)
	for name, c := range map[string]struct {
		change func(*Config)
		want   string // empty if no warning is expected
	}{
		"certificates, and http":        {func(c *Config) { c.TLS = files }, "--cert-file, --key-file, --trusted-ca-file: no effect on --listen-client-urls http://127.0.0.1:2379"},
		"peers' certificates, and http": {func(c *Config) { c.PeerTLS = files }, "--peer-trusted-ca-file: no effect on --listen-peer-urls"},
		"automatic ones, and http":      {func(c *Config) { c.TLS.Auto = true }, "--auto-tls: no effect"},
		"revoked ones, and http":        {func(c *Config) { c.TLS.CRL = "x" }, "--client-crl-file: no effect"},
		"http beside https": {func(c *Config) {
			c.TLS = files
			c.ListenClientURLs = []string{"https://127.0.0.1:2379", "http://127.0.0.1:2381"}
		}, "--client-cert-auth: no effect on --listen-client-urls http://127.0.0.1:2381"},
		"https, advertised as http": {func(c *Config) {
			c.TLS = files
			c.ListenClientURLs, c.AdvertiseClientURLs = []string{"https://127.0.0.1:2379"}, []string{"http://127.0.0.1:2379"}
		}, "--advertise-client-urls: http://127.0.0.1:2379 does not use TLS"},
		"metrics without TLS": {func(c *Config) {
			c.TLS = files
			c.ListenClientURLs, c.ListenMetricsURLs = []string{"https://127.0.0.1:2379"}, []string{"http://127.0.0.1:2381"}
		}, ""},
		"certificates for metrics alone": {func(c *Config) {
			c.TLS = files
			c.TLS.CA = ""
			c.ListenMetricsURLs = []string{"https://127.0.0.1:2381"}
		}, ""},
		"no TLS at all": {func(*Config) {}, ""},
	} {
		cfg := Default()
		c.change(&cfg)
		got := strings.Join(cfg.plaintextWarnings(), "\n")
		if c.want == "" && got != "" || !strings.Contains(got, c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
	// Requiring certificates does not protect a listener without TLS.
	cfg := Default()
	cfg.DataDir, cfg.TLS, cfg.ListenClientURLs = t.TempDir(), files, []string{"http://192.0.2.1:2379"}
	if err := cfg.CheckBootstrap(); !errors.Is(err, errNoClientAuth) {
		t.Errorf("a new cluster without client authentication: %v", err)
	}
}

func TestInsecureBootstrapWarns(t *testing.T) {
	slot.Parallel(t)
	cfg, log := testConfig(t)
	cfg.ListenClientURLs, cfg.AdvertiseClientURLs, cfg.TLS.Auto = []string{"https://0.0.0.0:0"}, []string{"https://127.0.0.1:0"}, true
	if _, err := Open(t.Context(), cfg); !errors.Is(err, errNoClientAuth) {
		t.Fatalf("without --allow-insecure: %v", err)
	}
	cfg.AllowInsecure = true
	openReady(t, cfg)
	if !log.has("does not authenticate clients") {
		t.Error("no warning")
	}
}

func passwordFile(t *testing.T, content string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// The revocation list must apply to every listener, and a stalled handshake must not block other
// clients (CVE-2026-59818).
func TestARevokedCertificateIsRefusedOnEveryListener(t *testing.T) {
	slot.Parallel(t)
	cfg, log := testConfig(t)
	files := certificates(t)
	dir := filepath.Dir(files.CA)
	a, err := pki.LoadAuthority(files.CA, filepath.Join(dir, "ca.key"))
	if err != nil {
		t.Fatal(err)
	}
	files.CRL = filepath.Join(dir, "crl")
	if err := a.Revoke(files.CRL); err != nil {
		t.Fatal(err)
	}
	cfg.TLS, cfg.PeerTLS = files, files
	for _, urls := range []*[]string{&cfg.ListenClientURLs, &cfg.ListenPeerURLs, &cfg.ListenMetricsURLs} {
		*urls = []string{"https://127.0.0.1:0"}
	}
	s := open(t, cfg)
	silent := dial(t, strings.TrimPrefix(s.ClientURLs()[0], "https://"))
	if _, err := silent.Write([]byte{tlsRecord, 3, 1}); err != nil {
		t.Fatal(err)
	}
	client, err := pki.Open(pki.Config{Cert: files.Cert, Key: files.Key, CA: files.CA})
	if err != nil {
		t.Fatal(err)
	}
	shake := func(url string, patience time.Duration) error {
		c := tls.Client(dial(t, strings.TrimPrefix(url, "https://")), client.Client("127.0.0.1"))
		defer c.Close()
		if err := c.Handshake(); err != nil {
			return err
		}
		if err := c.SetReadDeadline(time.Now().Add(patience)); err != nil {
			return err
		}
		// If the client was accepted, this read times out. If it was rejected, TLS 1.3 does not
		// report the error until this read.
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		return nil
	}
	all := []string{s.ClientURLs()[0], s.cfg.ListenPeerURLs[0], s.MetricsURLs()[0]}
	for _, url := range all {
		if err := shake(url, 50*time.Millisecond); err != nil {
			t.Errorf("%s: %v", url, err)
		}
	}
	if err := a.Revoke(files.CRL, files.Cert); err != nil {
		t.Fatal(err)
	}
	for _, url := range all {
		if err := shake(url, 10*time.Second); err == nil {
			t.Errorf("%s accepted a revoked certificate", url)
		}
	}
	if !log.has("certificate is revoked: CN=m1") {
		t.Error("the revoked certificate was not logged")
	}
}

// A certificate from the same CA must not be enough to use the peer port (as in Consul's
// CVE-2021-37219).
func TestPeerCertificateMustMatchPeerURL(t *testing.T) {
	id, err := pki.Open(certificates(t))
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := net.Pipe()
	defer ours.Close()
	defer theirs.Close()
	greeted := make(chan error, 1)
	go func() { greeted <- tls.Client(theirs, id.Client("127.0.0.1")).Handshake() }()
	conn := tls.Server(ours, id.Server())
	if err := errors.Join(conn.Handshake(), <-greeted); err != nil {
		t.Fatal(err)
	}
	for url, want := range map[string]string{
		"https://127.0.0.1:2380": "", "https://192.0.2.1:2380": "certificate is valid for 127.0.0.1, not 192.0.2.1", "": "the peer sent no URL",
	} {
		if err := verifyPeerHost(conn, []string{url}); (want == "") != (err == nil) || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("at %q: %v, want %q", url, err, want)
		}
	}
	if err := verifyPeerHost(ours, nil); err != nil {
		t.Errorf("without TLS: %v", err)
	}
}
