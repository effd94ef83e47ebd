package security

import (
	"bytes"
	"context"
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
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestTLSAcceptsValidClientsAndExplainsRejections(t *testing.T) {
	slot.Parallel(t)
	path := prereq.Helper(t, "etcdctl")
	d := harness.IssueCertificates(t, "m1")
	d.Run(t, "issue", "client", "bob")
	d.Run(t, "revoke", d.Path("bob", "client.crt"))
	foreign := harness.IssueCertificates(t)
	issueExpired(t, d, "carl")
	c := harness.NewCluster(t, 1, "--client-crl-file="+d.Path("revoked.crl"))
	c.Secure(d)
	m := c.Members[0]
	// Serve HTTPS and HTTP on the same port.
	m.Args = append(m.Args, "--listen-client-urls=https://"+m.Client+",http://"+m.Client)
	m.Start(t)

	e := harness.Etcdctl{Path: path, Endpoints: "https://" + m.Client}
	e.Want(t, "OK\n", append(d.User("anne").ClientFlags(""), "put", "k", "v")...)
	harness.Etcdctl{Path: path, Endpoints: "http://" + m.Client}.Want(t, "k\nv\n", "get", "k")
	// the protocols that curl and a browser offer
	for _, protocols := range [][]string{nil, {"h2", "http/1.1"}} {
		config := d.User("anne").Config(t)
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
		{"nobody", "requires a client certificate", "client certificate authentication failed", []string{"--cacert", d.Path("ca.crt")}},
		{"a revoked certificate", "it is revoked", "certificate is revoked: CN=bob", d.User("bob").ClientFlags("")},
		{"an expired certificate", "expired: renew it", "certificate has expired", d.User("carl").ClientFlags("")},
		{"a foreign certificate", "does not trust the CA", "is from an untrusted CA", append(foreign.User("anne").ClientFlags(""), "--cacert", d.Path("ca.crt"))},
		{"a foreign member", "specify the CA's certificate with --cacert", "", foreign.User("anne").ClientFlags("")},
	} {
		t.Run(w.who, func(t *testing.T) {
			slot.Parallel(t) // each case retries until its timeout
			r := harness.RunProgram(t, nil, "", harness.Muster,
				append([]string{"ctl", "--endpoints", "https://" + m.Client, "--command-timeout=2s", "get", "k"},
					w.flags...)...)
			if r.Code == 0 || !strings.Contains(r.Stderr, w.told) {
				t.Errorf("stderr = %q, want %q", r.Stderr, w.told)
			}
			if w.logged != "" {
				harness.Eventually(t, "the log contains "+w.logged, func() bool {
					return strings.Contains(m.Log(), w.logged)
				})
			}
		})
	}
}

// issueExpired issues an expired client certificate.
func issueExpired(t *testing.T, d cluster.PKI, name string) {
	t.Helper()
	a := harness.Must[*pki.Authority](t)(pki.LoadAuthority(d.Path("ca.crt"), d.Path("ca.key")))
	i := harness.Must[*pki.Issued](t)(a.Issue(pki.Request{CommonName: name, Valid: -time.Minute}))
	if err := errors.Join(os.Mkdir(d.Path(name), 0o700), i.Save(d.Path(name, "client.crt"), d.Path(name, "client.key"))); err != nil {
		t.Fatal(err)
	}
}

// All certificates and CAs of a running cluster and its agents are replaced while clients write
// continuously.
func TestCertificateAndCARotationFailsNoRequest(t *testing.T) {
	slot.Parallel(t)
	names := []string{"m1", "m2", "m3"}
	d, next := harness.IssueCertificates(t, names...), harness.IssueCertificates(t, names...)
	c := harness.NewCluster(t, 3)
	c.Secure(d)
	c.StartAll(t)
	var endpoints []string
	for _, m := range c.Members {
		endpoints = append(endpoints, "https://"+m.Client)
	}
	d.Run(t, "issue", "client", "agent")
	next.Run(t, "issue", "client", "agent")
	resolver := harness.FreePort(t)
	harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster,
		append([]string{"dns", "--endpoints=" + strings.Join(c.Endpoints(), ","), "--listen=" + resolver}, d.User("agent").ClientFlags("")...)...)
	registrar := harness.StartSidecar(t, c, "web",
		append(d.User("agent").ClientFlags(""), "--port=http=8080", "--ttl=1h")...)
	harness.AwaitAnswer(t, resolver, harness.WebName, 1)
	var anne atomic.Pointer[cluster.PKI] // the directory of anne's current certificate
	anne.Store(&d)
	write := func(ctx context.Context) error { // uses a new connection each time
		config, err := sdk.LoadTLS(d.Path("ca.crt"), anne.Load().Path("anne", "client.crt"), anne.Load().Path("anne", "client.key"))
		if err != nil {
			return err
		}
		cl, err := clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: config, DialTimeout: harness.WaitTimeout})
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
			call, done := context.WithTimeout(context.WithoutCancel(ctx), harness.WaitTimeout)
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
		harness.Eventually(t, "clients connect and write", func() bool {
			return written.Load() >= from+3 || len(ended) > 0
		})
	}
	some()
	// First trust both CAs, then replace the certificates, then remove the old CAs.
	for _, ca := range []string{"ca.crt", "peer-ca.crt"} {
		replace(t, d.Path(ca), harness.Read(t, d.Path(ca)), harness.Read(t, next.Path(ca)))
	}
	some()
	for _, pair := range []string{"m1/server", "m2/server", "m3/server", "m1/peer", "m2/peer", "m3/peer", "agent/client"} {
		// Replace one file at a time, as an operator would, so key and certificate briefly
		// mismatch.
		replace(t, d.Path(pair+".key"), harness.Read(t, next.Path(pair+".key")))
		replace(t, d.Path(pair+".crt"), harness.Read(t, next.Path(pair+".crt")))
	}
	anne.Store(&next)
	some()
	for _, ca := range []string{"ca.crt", "peer-ca.crt"} {
		replace(t, d.Path(ca), harness.Read(t, next.Path(ca)))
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
	registrar.Signal(t, syscall.SIGTERM)
	harness.AwaitAnswer(t, resolver, harness.WebName, 0)
}

func replace(t *testing.T, file string, parts ...[]byte) {
	t.Helper()
	if err := errors.Join(os.WriteFile(file+".new", bytes.Join(parts, nil), 0o600), os.Rename(file+".new", file)); err != nil {
		t.Fatal(err)
	}
}

func TestExposedInsecureMemberDoesNotStart(t *testing.T) {
	slot.Parallel(t)
	flags := func(m *harness.Member) []string {
		return append(m.CommandArgs(), "--listen-client-urls=http://0.0.0.0:0", "--advertise-client-urls=http://127.0.0.1:1")
	}
	m := harness.NewMember(t, "m1")
	r := harness.RunProgram(t, nil, "", harness.Muster, flags(m)...)
	if r.Code != 2 || !strings.Contains(r.Stderr, "--listen-client-urls http://0.0.0.0:0") ||
		!strings.Contains(r.Stderr, "--allow-insecure") {
		t.Errorf("exits with %d: %s", r.Code, r.Stderr)
	}
	// When invoked as etcd, the member starts as etcd would and logs a warning.
	link := filepath.Join(t.TempDir(), "etcd")
	if err := os.Symlink(harness.Muster, link); err != nil {
		t.Fatal(err)
	}
	m.Process = harness.Start(t, m.Output, "", nil, link, flags(m)[1:]...)
	m.AwaitReady(t)
	if !strings.Contains(m.Log(), "listening without TLS") {
		t.Error("no warning was logged")
	}
	// Its data does not excuse a member under its own name.
	m.Stop(t)
	harness.RunProgram(t, nil, "", harness.Muster, flags(m)...).Says(t, 2, "--allow-insecure")
}
