package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

// pkiDir is a directory of certificates that `muster pki` issued for members at 127.0.0.1.
type pkiDir string

func issue(t *testing.T, members ...string) pkiDir {
	t.Helper()
	dir := pkiDir(t.TempDir())
	dir.run(t, "init")
	dir.run(t, "issue", "client", "anne")
	for _, m := range members {
		dir.run(t, "issue", "member", m, "127.0.0.1")
	}
	return dir
}

func (d pkiDir) run(t *testing.T, args ...string) {
	t.Helper()
	if r := runProgram(t, nil, "", muster, append([]string{"pki", "--dir", string(d)}, args...)...); r.code != 0 {
		t.Fatalf("muster pki %v: %s", args, r.stderr)
	}
}

func (d pkiDir) path(name ...string) string {
	return filepath.Join(append([]string{string(d)}, name...)...)
}

// config returns a client TLS configuration that uses the user's certificate in d.
func (d pkiDir) config(t *testing.T, user string) *tls.Config {
	t.Helper()
	return must[*tls.Config](t)(sdk.LoadTLS(d.path("ca.crt"), d.path(user, "client.crt"), d.path(user, "client.key")))
}

// ctl returns the muster ctl flags that select the user's certificate.
func (d pkiDir) ctl(user string) []string {
	return []string{"--cacert", d.path("ca.crt"), "--cert", d.path(user, "client.crt"), "--key", d.path(user, "client.key")}
}

// secure configures the members to accept only TLS.
func (c *Cluster) secure(d pkiDir) {
	var initial []string
	for _, m := range c.Members {
		initial = append(initial, m.Name+"=https://"+m.Peer)
	}
	for _, m := range c.Members {
		m.Scheme = "https"
		m.Args = append(m.Args, "--initial-cluster="+strings.Join(initial, ","),
			"--cert-file="+d.path(m.Name, "server.crt"), "--key-file="+d.path(m.Name, "server.key"),
			"--trusted-ca-file="+d.path("ca.crt"), "--client-cert-auth",
			"--peer-cert-file="+d.path(m.Name, "peer.crt"), "--peer-key-file="+d.path(m.Name, "peer.key"),
			"--peer-trusted-ca-file="+d.path("peer-ca.crt"), "--peer-client-cert-auth")
	}
}

func TestTLSAcceptsValidClientsAndExplainsRejections(t *testing.T) {
	path := requireTool(t, "etcdctl", "etcd-client")
	d := issue(t, "m1")
	d.run(t, "issue", "client", "bob")
	d.run(t, "revoke", d.path("bob", "client.crt"))
	foreign := issue(t)
	issueExpired(t, d, "carl")
	c := newCluster(t, 1, "--client-crl-file="+d.path("revoked.crl"))
	c.secure(d)
	m := c.Members[0]
	// Serve HTTPS and HTTP on the same port.
	m.Args = append(m.Args, "--listen-client-urls=https://"+m.Client+",http://"+m.Client)
	m.Start(t)

	e := etcdctl{path, "https://" + m.Client}
	e.want(t, "OK\n", append(d.ctl("anne"), "put", "k", "v")...)
	etcdctl{path, "http://" + m.Client}.want(t, "k\nv\n", "get", "k")
	// the protocols that curl and a browser offer
	for _, protocols := range [][]string{nil, {"h2", "http/1.1"}} {
		config := d.config(t, "anne")
		config.NextProtos = protocols
		web := &http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
		r, err := web.Get("https://" + m.Client + "/health")
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(r.Body)
		r.Body.Close()
		if err != nil || !strings.Contains(string(body), `"health":"true"`) {
			t.Errorf("with ALPN %v: %s, %v", protocols, body, err)
		}
	}

	for _, w := range []struct {
		who, told, logged string
		flags             []string
	}{
		{"nobody", "requires a client certificate", "client certificate authentication failed", []string{"--cacert", d.path("ca.crt")}},
		{"a revoked certificate", "it is revoked", "certificate is revoked: CN=bob", d.ctl("bob")},
		{"an expired certificate", "expired: renew it", "certificate has expired", d.ctl("carl")},
		{"a foreign certificate", "does not trust the CA", "is from an untrusted CA", append(foreign.ctl("anne"), "--cacert", d.path("ca.crt"))},
		{"a foreign member", "specify the CA's certificate with --cacert", "", foreign.ctl("anne")},
	} {
		t.Run(w.who, func(t *testing.T) {
			t.Parallel() // each case retries until its timeout
			r := runProgram(t, nil, "", muster, append([]string{"ctl", "--endpoints", "https://" + m.Client, "--command-timeout=2s", "get", "k"}, w.flags...)...)
			if r.code == 0 || !strings.Contains(r.stderr, w.told) {
				t.Errorf("stderr = %q, want %q", r.stderr, w.told)
			}
			if w.logged != "" {
				eventually(t, "the log contains "+w.logged, func() bool { return strings.Contains(m.Log(), w.logged) })
			}
		})
	}
}

// issueExpired issues an expired client certificate.
func issueExpired(t *testing.T, d pkiDir, name string) {
	t.Helper()
	a := must[*pki.Authority](t)(pki.LoadAuthority(d.path("ca.crt"), d.path("ca.key")))
	i := must[*pki.Issued](t)(a.Issue(pki.Request{CommonName: name, Valid: -time.Minute}))
	if err := errors.Join(os.Mkdir(d.path(name), 0o700), i.Save(d.path(name, "client.crt"), d.path(name, "client.key"))); err != nil {
		t.Fatal(err)
	}
}

// All certificates and CAs of a running cluster and its agents are replaced while clients write
// continuously.
func TestCertificateAndCARotationFailsNoRequest(t *testing.T) {
	names := []string{"m1", "m2", "m3"}
	d, next := issue(t, names...), issue(t, names...)
	c := newCluster(t, 3)
	c.secure(d)
	for _, m := range c.Members {
		m.Launch(t)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	var endpoints []string
	for _, m := range c.Members {
		endpoints = append(endpoints, "https://"+m.Client)
	}
	d.run(t, "issue", "client", "agent")
	next.run(t, "issue", "client", "agent")
	resolver := freePort(t)
	start(t, program.NewOutput(), t.TempDir(), nil, muster,
		append([]string{"dns", "--endpoints=" + strings.Join(c.Endpoints(), ","), "--listen=" + resolver}, d.ctl("agent")...)...)
	registrar := startSidecar(t, c, "web", append(d.ctl("agent"), "--port=http=8080", "--ttl=1h")...)
	awaitAnswer(t, resolver, webName, 1)
	var anne atomic.Pointer[pkiDir] // the directory of anne's current certificate
	anne.Store(&d)
	write := func(ctx context.Context) error { // uses a new connection each time
		config, err := sdk.LoadTLS(d.path("ca.crt"), anne.Load().path("anne", "client.crt"), anne.Load().path("anne", "client.key"))
		if err != nil {
			return err
		}
		cl, err := clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: config, DialTimeout: waitTimeout})
		if err != nil {
			return err
		}
		defer cl.Close()
		_, err = cl.Put(ctx, "k", "v")
		return err
	}
	ctx, stop := context.WithCancel(t.Context())
	var written atomic.Int64
	ended := make(chan error, 1)
	go func() {
		for ctx.Err() == nil {
			call, done := context.WithTimeout(context.WithoutCancel(ctx), waitTimeout)
			err := write(call)
			done()
			if err != nil {
				ended <- fmt.Errorf("after %d writes: %w", written.Load(), err)
				return
			}
			written.Add(1)
		}
		ended <- nil
	}()
	some := func() {
		t.Helper()
		from := written.Load()
		eventually(t, "clients connect and write", func() bool { return written.Load() >= from+3 || len(ended) > 0 })
	}
	some()
	// First trust both CAs, then replace the certificates, then remove the old CAs.
	for _, ca := range []string{"ca.crt", "peer-ca.crt"} {
		replace(t, d.path(ca), read(t, d.path(ca)), read(t, next.path(ca)))
	}
	some()
	for _, pair := range []string{"m1/server", "m2/server", "m3/server", "m1/peer", "m2/peer", "m3/peer", "agent/client"} {
		// Replace one file at a time, as an operator would, so key and certificate briefly
		// mismatch.
		replace(t, d.path(pair+".key"), read(t, next.path(pair+".key")))
		replace(t, d.path(pair+".crt"), read(t, next.path(pair+".crt")))
	}
	anne.Store(&next)
	some()
	for _, ca := range []string{"ca.crt", "peer-ca.crt"} {
		replace(t, d.path(ca), read(t, next.path(ca)))
	}
	some()
	stop()
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	// Restarting the members closes all connections, so members and agents must reconnect with only
	// the new certificates.
	for _, m := range c.Members {
		m.Stop(t)
		m.Start(t)
	}
	registrar.signal(t, syscall.SIGTERM)
	awaitAnswer(t, resolver, webName, 0)
}

func read(t *testing.T, file string) []byte { t.Helper(); return must[[]byte](t)(os.ReadFile(file)) }

func replace(t *testing.T, file string, parts ...[]byte) {
	t.Helper()
	if err := errors.Join(os.WriteFile(file+".new", bytes.Join(parts, nil), 0o600), os.Rename(file+".new", file)); err != nil {
		t.Fatal(err)
	}
}

func TestExposedInsecureMemberDoesNotStart(t *testing.T) {
	flags := func(m *Member) []string {
		return append(m.Flags(), "--listen-client-urls=http://0.0.0.0:0", "--advertise-client-urls=http://127.0.0.1:1")
	}
	m := newMember(t, "m1")
	r := runProgram(t, nil, "", muster, flags(m)...)
	if r.code != 2 || !strings.Contains(r.stderr, "--listen-client-urls http://0.0.0.0:0") || !strings.Contains(r.stderr, "--allow-insecure") {
		t.Errorf("exits with %d: %s", r.code, r.stderr)
	}
	// When invoked as etcd, the member starts as etcd would and logs a warning.
	link := filepath.Join(t.TempDir(), "etcd")
	if err := os.Symlink(muster, link); err != nil {
		t.Fatal(err)
	}
	m.process = start(t, m.out, "", nil, link, flags(m)[1:]...)
	m.AwaitReady(t)
	if !strings.Contains(m.Log(), "listening without TLS") {
		t.Error("no warning was logged")
	}
	// An existing member restarts even with settings that a new cluster would reject.
	m.Stop(t)
	m.process = start(t, m.out, "", nil, muster, flags(m)...)
	m.AwaitReady(t)
	if !strings.Contains(m.Log(), "these settings would be rejected for a new cluster") {
		t.Error("the member restarted without a warning")
	}
}
