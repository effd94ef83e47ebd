package issuer

import (
	"bufio"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	// ioTimeout bounds reading a request, and writing its response.
	ioTimeout = 10 * time.Second
	// decideTimeout bounds the time in between.
	decideTimeout = 8 * time.Second
)

// TLSConfig returns the configuration for connections that offer [enroll.Protocol]. It accepts any
// client certificate, so such connections must be passed to [Issuer.Serve] and nowhere else.
func (i *Issuer) TLSConfig() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{enroll.Protocol}, Time: certclock.Now,
		ClientAuth: tls.RequireAnyClientCert, SessionTicketsDisabled: true,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			// A new token may pin a CA that became current a moment ago.
			ring := i.awaitKeyring(hello.Context(), i.node.View())
			if ring == nil {
				return nil, ErrKeysMissing
			}
			return i.leaf.get(ring, i.cfg.Name)
		},
	}
}

// A leafCache holds the member's certificate for the exchange, whose key is only in memory. The
// member's usual certificate may be from another CA, if it was issued manually.
type leafCache struct {
	mu   sync.Mutex
	ring *keyring.Keyring
	cert *tls.Certificate
}

const leafLifetime = 7 * 24 * time.Hour

func (c *leafCache) get(ring *keyring.Keyring, name string) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ring == ring {
		if age := certclock.Now().Sub(c.cert.Leaf.NotBefore); age >= 0 && age < leafLifetime/2 {
			return c.cert, nil
		}
	}
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	leaf, err := ring.ClientCA().Sign(pki.Leaf{
		Subject: enroll.Subject(enroll.Member, name), Key: key.Public(),
		Usages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, Valid: leafLifetime,
	})
	if err != nil {
		return nil, err
	}
	chain := slices.Concat(ring.Trust().Lineage, [][]byte{leaf.Raw})
	slices.Reverse(chain)
	c.ring, c.cert = ring, &tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf}
	return c.cert, nil
}

func newKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

// Serve answers the one request on a connection that uses [Issuer.TLSConfig], and closes it.
func (i *Issuer) Serve(ctx context.Context, conn *tls.Conn) {
	defer conn.Close() //nolint:errcheck // the client detects a lost response
	defer context.AfterFunc(ctx, func() { conn.NetConn().Close() })()
	from := conn.RemoteAddr().String()
	if host, _, err := net.SplitHostPort(from); err == nil {
		from = host
	}
	if !i.limits.connect(from) {
		i.metrics.refusals.WithLabelValues(string(enroll.Unavailable)).Inc()
		return
	}
	defer i.limits.disconnect(from)
	if conn.SetDeadline(time.Now().Add(ioTimeout)) != nil || conn.HandshakeContext(ctx) != nil {
		return
	}
	c := call{from: from}
	var response enroll.Response
	var err error
	if c.Request, err = readRequest(conn); err == nil {
		if c.key, c.digest, err = provenKey(conn.ConnectionState()); err == nil {
			response, err = i.decide(ctx, &c)
		}
	} else if _, refused := errors.AsType[*enroll.Refusal](err); !refused {
		return
	}
	if err != nil {
		response = enroll.Response{Refusal: i.recordRefusal(&c, err)}
	}
	response.Cluster = i.node.ClusterID()
	if conn.SetWriteDeadline(time.Now().Add(ioTimeout)) == nil && json.NewEncoder(conn).Encode(response) == nil && err != nil {
		pki.Drain(conn) // the rest of an oversized request
	}
}

// readRequest reads and checks one request. The error is a refusal unless reading failed.
func readRequest(from io.Reader) (r enroll.Request, err error) {
	line, err := bufio.NewReaderSize(from, enroll.MaxRequest).ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return r, refuse(enroll.Malformed, "the request is longer than %d bytes", enroll.MaxRequest)
	}
	if err != nil {
		return r, err
	}
	// The decoder's error is omitted because it may quote the secret.
	if json.Unmarshal(line, &r) != nil {
		return enroll.Request{}, refuse(enroll.Malformed, "the request is not valid JSON of the expected form")
	}
	if !r.Kind.Valid() {
		return enroll.Request{}, refuse(enroll.Malformed, "the request is for an unknown kind of identity: upgrade the members")
	}
	if err := enroll.CheckName(r.Kind, r.Name); err != nil {
		return enroll.Request{}, refuse(enroll.Malformed, "%v", err)
	}
	if r.Token == "" && len(r.Secret) > 0 || r.Token != "" && r.Stored != nil {
		return enroll.Request{}, refuse(enroll.Malformed, "a request must either enroll, renew or report")
	}
	return r, nil
}

// provenKey returns the key that the client has proved to hold, and its digest. Nothing else in the
// client's certificate is used.
func provenKey(s tls.ConnectionState) (*ecdsa.PublicKey, enroll.Digest, error) {
	if len(s.PeerCertificates) > 0 {
		if key, ok := s.PeerCertificates[0].PublicKey.(*ecdsa.PublicKey); ok && key.Curve == elliptic.P256() {
			// The key is encoded again, so that the digest is that of the certificate to be issued.
			der, err := x509.MarshalPKIXPublicKey(key)
			return key, enroll.Sum(der), err
		}
	}
	return nil, "", refuse(enroll.Malformed, "an identity's key must be an ECDSA P-256 key")
}

func refuse(code enroll.Code, format string, args ...any) error {
	return &enroll.Refusal{Code: code, Message: fmt.Sprintf(format, args...)}
}

// recordRefusal counts and logs a failed request, and returns the refusal to send.
func (i *Issuer) recordRefusal(c *call, err error) *enroll.Refusal {
	r, ok := errors.AsType[*enroll.Refusal](err)
	if !ok {
		r = &enroll.Refusal{Code: enroll.Unavailable, Message: fmt.Sprintf("member %s cannot answer now: %v", i.cfg.Name, err)}
	}
	i.metrics.refusals.WithLabelValues(string(r.Code)).Inc()
	if r.Code != enroll.Unavailable {
		detail := fmt.Sprintf("for %.70q: %s", c.Name, r.Code)
		i.cfg.History.Tally(history.Event{
			Kind: history.Refusal, Action: "enrollment refused", Detail: detail,
			From: c.from,
		})
	}
	if i.limits.lines.Allow() {
		args := []any{"from", c.from, "kind", c.Kind, "name", c.Name, "code", r.Code, "reason", r.Message}
		if i.node.View().Auth.Grant(c.Token) != nil { // anything else might be a secret
			args = append(args, "token", c.Token)
		}
		i.log.Warn("refused an enrollment request", args...)
	}
	return r
}
