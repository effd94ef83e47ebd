// Package enrolltest imitates a member's side of the enrollment exchange, for the faults that a real
// member does not produce on demand: lost answers, wrong answers and stale CAs.
package enrolltest

import (
	"bufio"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/must"
)

// NewKey returns a key of the type that identities use.
func NewKey() *ecdsa.PrivateKey { return must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)) }

// A CA is a client CA.
type CA struct {
	Cert    *x509.Certificate
	Key     crypto.Signer
	Lineage [][]byte // from newest to oldest
}

// NewCA returns a CA that succeeds previous, which may be nil.
func NewCA(previous *CA) *CA {
	ca := &CA{Key: NewKey()}
	template := x509.Certificate{
		Subject: pkix.Name{CommonName: rand.Text()}, NotBefore: time.Now().Add(-1000 * time.Hour), NotAfter: time.Now().Add(1000 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}
	ca.Cert = (&CA{Cert: &template, Key: ca.Key}).Sign(template, ca.Key.Public())
	ca.Lineage = [][]byte{ca.Cert.Raw}
	if previous != nil {
		ca.Lineage = append([][]byte{previous.Sign(template, ca.Key.Public()).Raw}, previous.Lineage...)
	}
	return ca
}

// Pin returns the CA's pin.
func (ca *CA) Pin() enroll.Digest { return enroll.KeyOf(ca.Cert) }

// Sign returns a certificate for key. By default it is valid for an hour.
func (ca *CA) Sign(template x509.Certificate, key crypto.PublicKey) *x509.Certificate {
	if template.NotAfter.IsZero() {
		template.NotBefore, template.NotAfter = time.Now().Add(-100*time.Hour), time.Now().Add(time.Hour)
	}
	return must.Get(x509.ParseCertificate(
		must.Get(x509.CreateCertificate(rand.Reader, &template, ca.Cert, key, ca.Key)),
	))
}

// Leaf returns a certificate with a new key, followed by the lineage.
func (ca *CA) Leaf(subject pkix.Name, usage x509.ExtKeyUsage) tls.Certificate {
	key := NewKey()
	leaf := ca.Sign(x509.Certificate{Subject: subject, ExtKeyUsage: []x509.ExtKeyUsage{usage}}, key.Public())
	return tls.Certificate{Certificate: append([][]byte{leaf.Raw}, ca.Lineage...), PrivateKey: key}
}

// Issue returns the response that gives an identity a certificate from ca.
func (ca *CA) Issue(kind enroll.Kind, name string, key crypto.PublicKey, notAfter time.Time) enroll.Response {
	cert := ca.Sign(x509.Certificate{
		Subject: enroll.Subject(kind, name), ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		NotBefore: time.Now().Add(-100 * time.Hour), NotAfter: notAfter,
	}, key)
	return enroll.Response{Name: name, Certificate: cert.Raw, CAs: [][]byte{ca.Cert.Raw}, Generation: 1}
}

// A Call is a request, and the key of its connection.
type Call struct {
	enroll.Request
	Key *ecdsa.PublicKey
}

// State determines a Member's behavior.
type State struct {
	CA         *CA // issues certificates
	Other      *CA // is also trusted, if set
	Generation uint64
	Lifetime   time.Duration
	Endpoints  []string
	// Answer, if set, may change the response. If it returns false, the response is lost.
	Answer func(Call, *enroll.Response) bool
}

// A Member accepts every request of the exchange. To other connections with a trusted certificate
// or none, it writes "hello " and the certificate's common name.
type Member struct {
	Address string

	mu    sync.Mutex
	state State
	calls []Call
}

// Start returns a member that issues certificates from ca until the test ends.
func Start(t testing.TB, ca *CA) *Member {
	m := &Member{}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.Address = Listen(t, m.serve)
	m.state = State{CA: ca, Generation: 1, Lifetime: time.Hour, Endpoints: []string{"https://" + m.Address}}
	return m
}

// Listen passes each connection to serve until the test ends, and returns the address.
func Listen(t testing.TB, serve func(net.Conn)) string {
	l := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	var wg sync.WaitGroup
	wg.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			wg.Go(func() {
				defer func() { _ = conn.Close() }()
				serve(conn)
			})
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		wg.Wait()
	})
	return l.Addr().String()
}

// Silent returns an address that accepts connections and never answers.
func Silent(t testing.TB) string {
	return Listen(t, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
}

// Broken returns an address that closes every connection.
func Broken(t testing.TB) string { return Listen(t, func(net.Conn) {}) }

// Refuse returns a function for State.Answer that refuses every request.
func Refuse(code enroll.Code) func(Call, *enroll.Response) bool {
	return func(_ Call, r *enroll.Response) bool {
		*r = enroll.Response{Refusal: &enroll.Refusal{Code: code, Message: "refused: " + string(code)}}
		return true
	}
}

// Change modifies the member's state.
func (m *Member) Change(change func(*State)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change(&m.state)
}

// SetAnswer sets State.Answer.
func (m *Member) SetAnswer(answer func(Call, *enroll.Response) bool) {
	m.Change(func(s *State) { s.Answer = answer })
}

// Token returns a new client token for the member.
func (m *Member) Token() enroll.Token {
	m.mu.Lock()
	defer m.mu.Unlock()
	return enroll.NewToken(m.state.CA.Pin(), enroll.Client, "", []string{m.Address})
}

// Calls returns the requests so far.
func (m *Member) Calls() []Call {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.calls)
}

func (m *Member) serve(raw net.Conn) {
	m.mu.Lock()
	s := m.state
	m.mu.Unlock()
	trusted, pool := [][]byte(nil), x509.NewCertPool()
	for _, ca := range []*CA{s.CA, s.Other} {
		if ca != nil {
			trusted = append(trusted, ca.Cert.Raw)
			pool.AddCert(ca.Cert)
		}
	}
	conn := tls.Server(raw, &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		leaf := s.CA.Leaf(enroll.Subject(enroll.Member, "m"), x509.ExtKeyUsageServerAuth)
		cfg := &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{leaf}, ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: pool}
		if slices.Contains(hello.SupportedProtos, enroll.Protocol) {
			cfg.NextProtos, cfg.ClientAuth = []string{enroll.Protocol}, tls.RequireAnyClientCert
		}
		return cfg, nil
	}})
	if conn.Handshake() != nil {
		return
	}
	peer := conn.ConnectionState().PeerCertificates
	if conn.ConnectionState().NegotiatedProtocol != enroll.Protocol {
		greeting := "hello "
		if len(peer) > 0 {
			greeting += peer[0].Subject.CommonName
		}
		_, _ = io.WriteString(conn, greeting)
		_ = conn.Close()
		return
	}
	call := Call{Key: peer[0].PublicKey.(*ecdsa.PublicKey)}
	if line, err := bufio.NewReader(conn).ReadBytes('\n'); err != nil || json.Unmarshal(line, &call.Request) != nil {
		return
	}
	m.mu.Lock()
	m.calls = append(m.calls, call)
	m.mu.Unlock()
	var r enroll.Response
	if call.Stored == nil {
		r = s.CA.Issue(call.Kind, call.Name, call.Key, time.Now().Add(s.Lifetime))
		r.CAs, r.Generation, r.Endpoints = trusted, s.Generation, s.Endpoints
	}
	if s.Answer == nil || s.Answer(call, &r) {
		_ = json.NewEncoder(conn).Encode(r)
	}
}
