package server

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A rawClient is one HTTP/1 connection, which is never reopened.
type rawClient struct {
	net.Conn
	responses *bufio.Reader
}

// dialTLS connects to the member's HTTP port with the given certificate, which may be empty.
func dialTLS(t *testing.T, s *Server, cert, key string) *rawClient {
	t.Helper()
	config := &tls.Config{InsecureSkipVerify: true}
	if cert != "" {
		pair, err := tls.LoadX509KeyPair(cert, key)
		if err != nil {
			t.Fatal(err)
		}
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	}
	c := tls.Client(dial(t, strings.TrimPrefix(s.HTTPURLs()[0], "https://")), config)
	return &rawClient{c, bufio.NewReader(c)}
}

// post returns the status and body of the response, or the error that ended the connection.
func (c *rawClient) post(path, token, body string) string {
	c.SetDeadline(time.Now().Add(20 * time.Second))
	fmt.Fprintf(c, "POST %s HTTP/1.1\r\nHost: any.example\r\nAuthorization: %s\r\nContent-Length: %d\r\n\r\n%s", path, token, len(body), body)
	r, err := http.ReadResponse(c.responses, nil)
	if err != nil {
		return "closed: " + err.Error()
	}
	defer r.Body.Close()
	b, _ := io.ReadAll(r.Body)
	return fmt.Sprintf("%d %s", r.StatusCode, b)
}

func (c *rawClient) put(token string) string { return c.post("/v3/kv/put", token, `{"key":"eA=="}`) }

func requireText(t *testing.T, what, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) {
		t.Fatalf("%s: %s; want %q", what, got, want)
	}
}

func TestOptionalCertificatesNeverOpenTheCluster(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	cfg.ListenClientURLs, cfg.TLS, cfg.BcryptCost = []string{"https://127.0.0.1:0"}, certificates(t), 4
	cfg.TLS.ClientAuth, cfg.TLS.ClientOptional = false, true
	s := openReady(t, cfg)
	requireText(t, "no certificate, before authentication is enabled", dialTLS(t, s, "", "").put(""), "certificate required")

	admin := dialTLS(t, s, cfg.TLS.Cert, cfg.TLS.Key)
	for _, user := range []string{"root", "m1"} {
		requireText(t, "user add", admin.post("/v3/auth/user/add", "", `{"name":"`+user+`","password":"secret"}`), "200 ")
		requireText(t, "user grant", admin.post("/v3/auth/user/grant", "", `{"user":"`+user+`","role":"root"}`), "200 ")
	}
	requireText(t, "auth enable", admin.post("/v3/auth/enable", "", "{}"), "200 ")
	requireText(t, "a certificate", admin.put(""), "200 ")
	foreign := certificates(t)
	requireText(t, "another CA's certificate", dialTLS(t, s, foreign.Cert, foreign.Key).put(""), "closed: ")

	busy, idle := dialTLS(t, s, "", ""), dialTLS(t, s, "", "")
	requireText(t, "no certificate and no login", idle.put(""), "user name is empty")
	_, body, _ := strings.Cut(busy.post("/v3/auth/authenticate", "", `{"name":"root","password":"secret"}`), `"token":"`)
	token, _, _ := strings.Cut(body, `"`)
	requireText(t, "a login", busy.put(token), "200 ")

	rev := s.node.View().KV.Rev()
	requireText(t, "auth disable", admin.post("/v3/auth/disable", "", "{}"), "200 ")
	requireText(t, "an open connection without a certificate", busy.put(""), "closed: ")
	if _, err := idle.responses.ReadByte(); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("an idle connection without a certificate stays open: %v", err)
	}
	requireText(t, "a new connection without a certificate", dialTLS(t, s, "", "").put(""), "certificate required")
	if got := s.node.View().KV.Rev(); got != rev {
		t.Errorf("the revision rose from %d to %d", rev, got)
	}
	requireText(t, "a certificate, after authentication is disabled", admin.put(""), "200 ")

	admin.Close()
	waitFor(t, func() bool { return len(s.tlsClients.leaves()) == 0 }, "closed connections to be forgotten")

	_, err := exchange.Probe(t.Context(), strings.TrimPrefix(s.ClientURLs()[0], "https://"))
	requireText(t, "enrollment on a cluster without CAs", fmt.Sprint(err), "does not offer enrollment")
	_, metrics := get(t, s.MetricsURLs()[0]+"/metrics")
	requireText(t, "metrics", metrics, `muster_certificate_expiry_timestamp_seconds{use="server"}`)
	requireText(t, "metrics", metrics, `muster_certificate_expiry_timestamp_seconds{use="ca"}`)
}

func TestEnrollmentWorksWhereCertificatesAreRequired(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := initConfig(t)
	cfg.TLS.ClientAuth, cfg.ListenClientHTTPURLs = true, []string{"https://127.0.0.1:0"}
	s := openReady(t, cfg)
	requireText(t, "no certificate", dialTLS(t, s, "", "").put(""), "certificate required")
	p, err := profile.Open(cfg.AdminProfile)
	if err == nil {
		err = p.Renew(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	_, cert, key := p.Files()
	requireText(t, "the admin profile", dialTLS(t, s, cert, key).put(""), "200 ")

	// A client that also offers HTTP must not reach it with its unverified certificate.
	own := certificates(t)
	pair, err := tls.LoadX509KeyPair(own.Cert, own.Key)
	if err != nil {
		t.Fatal(err)
	}
	c := tls.Client(dial(t, strings.TrimPrefix(s.HTTPURLs()[0], "https://")), &tls.Config{
		InsecureSkipVerify: true, NextProtos: []string{"http/1.1", enroll.Protocol}, Certificates: []tls.Certificate{pair},
	})
	requireText(t, "HTTP on an enrollment connection", (&rawClient{c, bufio.NewReader(c)}).post("/v3/auth/status", "", "{}"), "closed: malformed HTTP")
}

// A request may have been read just before authentication was disabled.
func TestWaitingRequestWithoutCertificateIsRefused(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	s := openReady(t, cfg)
	connect := func(to *connQueue) net.Conn {
		ours, theirs := net.Pipe()
		t.Cleanup(func() { ours.Close() })
		to.put(s.mux.turns.Conn(theirs, access.Client{Secure: true, NeedsLogin: true}))
		return ours
	}
	web := connect(s.mux.http)
	requireText(t, "HTTP", (&rawClient{web, bufio.NewReader(web)}).put(""), "authentication disabled")

	conn, err := grpc.NewClient("passthrough:///pipe", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return connect(s.mux.grpc), nil }))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, err = pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("x")})
	requireText(t, "gRPC", fmt.Sprint(err), "authentication disabled")
}

type closeRecorder struct {
	net.Conn
	closed bool
}

func (c *closeRecorder) Close() error         { c.closed = true; return nil }
func (c *closeRecorder) RemoteAddr() net.Addr { return &net.TCPAddr{} }

func TestSweepClosesOnlyRevokedAndReplacedIdentities(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := initConfig(t)
	s := openReady(t, cfg)
	clients := &tlsClients{log: s.log, open: map[*tlsClient]struct{}{}}
	clients.node.Store(&s.node)
	change := func(c auth.Change) {
		t.Helper()
		if _, err := s.node.Propose(t.Context(), machine.Enrollment, c.Encode(), auth.Root, s.node.View().Auth.Revision); err != nil {
			t.Fatal(err)
		}
	}
	list := func(name, key string) {
		t.Helper()
		change(auth.Change{Add: &enroll.Identity{Kind: enroll.Client, Name: name, Key: enroll.Sum([]byte(key))}})
	}
	connect := func(name, key string) *closeRecorder {
		c := new(closeRecorder)
		client := access.Client{CommonName: enroll.User(enroll.Client, name), Key: enroll.Sum([]byte(key))}
		if _, err := clients.add(c, c, client, [][]*x509.Certificate{{{}}}); err != nil {
			t.Fatal(err)
		}
		return c
	}
	for _, name := range []string{"kept", "revoked", "replaced"} {
		list(name, name)
	}
	const kept = 10_000
	for range kept {
		connect("kept", "kept")
	}
	revoked, replaced := connect("revoked", "revoked"), connect("replaced", "replaced")
	// This member has not applied these identities yet, and skips the time in which one was valid.
	unknown, skipped := connect("unknown", "unknown"), connect("skipped", "skipped")
	list("skipped", "skipped")
	list("replaced", "another key")
	change(auth.Change{Revoke: "client:skipped"})
	change(auth.Change{Revoke: "client:revoked"})
	late := connect("revoked", "revoked") // its calls must get an explanation

	began := time.Now()
	clients.sweep(nil)
	t.Logf("the sweep took %v", time.Since(began))
	got := fmt.Sprint(revoked.closed, replaced.closed, skipped.closed, unknown.closed, late.closed, len(clients.leaves())-kept)
	if want := "true true true false false 2"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAMembersCertificateIsNoClientWithoutAuthentication(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := initConfig(t)
	s := openReady(t, cfg)
	admin := dialTLS(t, s, filepath.Join(cfg.AdminProfile, "client.crt"), filepath.Join(cfg.AdminProfile, "client.key"))
	requireText(t, "auth disable", admin.post("/v3/auth/disable", "", "{}"), "200 ")
	requireText(t, "a client's certificate", admin.put(""), "200 ")
	own, _ := keyring.MemberFiles(keyring.Dir(cfg.DataDir))
	requireText(t, "a member's certificate", dialTLS(t, s, own.Cert, own.Key).put(""), "closed: ")
}
