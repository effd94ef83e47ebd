package exchange

import (
	"bufio"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	// handshakeTimeout and answerTimeout limit the two halves of an exchange with one member.
	handshakeTimeout = 10 * time.Second
	answerTimeout    = 15 * time.Second
)

// A strangerError means that something answers at an address, but is not a member that can serve
// the machine.
type strangerError string

func (e strangerError) Error() string { return string(e) }

const (
	errForeign    strangerError = "the member belongs to another cluster, whose CA is different"
	errPlaintext  strangerError = "the port does not use TLS: enrollment needs a cluster that was started with 'muster server --init', or adopted with 'muster pki adopt'"
	errNoProtocol strangerError = "the server does not offer enrollment: enable it with 'muster pki adopt'"
)

// IsStranger reports whether an error of [Probe] proves that the address is not the client port of
// a member with enrollment.
func IsStranger(err error) bool { return errors.As(err, new(strangerError)) }

// Probe returns the chain of the member at address, which has proved that it holds the key of the
// first certificate. It presents no certificate and sends no request.
func Probe(ctx context.Context, address string) (Chain, error) {
	conn, err := dial(ctx, address, &tls.Certificate{}, func(Chain) bool { return true })
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	return conn.ConnectionState().PeerCertificates, nil
}

// dial connects to a member, and presents cert only if trusted accepts the member's chain.
func dial(ctx context.Context, address string, cert *tls.Certificate, trusted func(Chain) bool) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{enroll.Protocol},
		InsecureSkipVerify: true, // VerifyConnection replaces the check of names and dates
		VerifyConnection: func(s tls.ConnectionState) error {
			if s.NegotiatedProtocol != enroll.Protocol {
				return errNoProtocol
			}
			if !trusted(s.PeerCertificates) {
				return errForeign
			}
			return nil
		},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil },
	}}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, explainDial(err)
	}
	return conn.(*tls.Conn), nil
}

// explainDial replaces the errors of a connection attempt that do not name their cause.
func explainDial(err error) error {
	var op *net.OpError
	switch isOp := errors.As(err, &op); {
	case errors.As(err, new(tls.RecordHeaderError)):
		return errPlaintext
	case isOp && op.Op == "remote error":
		// Package tls exports no type for the alerts that it receives.
		if alert := op.Err.Error(); strings.Contains(alert, "application protocol") || strings.Contains(alert, "protocol version") {
			return errNoProtocol
		}
	case errors.Is(err, context.DeadlineExceeded):
		return errNoAnswer
	case errors.Is(err, io.EOF):
		return errHungUp
	case isOp && op.Op == "dial":
		return op.Err // without the address, which the caller adds
	}
	return err
}

var (
	errNoAnswer = errors.New("no answer in time")
	errHungUp   = errors.New("the server closed the connection: check that this is a member's client port, and that it uses TLS")
)

// HungUp reports whether an error of [Probe] means that the server accepted the connection and then
// closed or reset it, without a TLS alert.
func HungUp(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return errors.Is(err, errHungUp) || ok && op.Op == "read" && !op.Timeout()
}

// selfSigned returns a certificate whose only purpose is to carry key through a handshake.
func selfSigned(key crypto.Signer) (*tls.Certificate, error) {
	now := certclock.Now()
	template := &x509.Certificate{
		NotBefore: now.Add(-time.Hour), NotAfter: now.Add(time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("cannot sign with the machine's key: %w", err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}

// roundTrip sends req on conn, and reads the response.
func roundTrip(ctx context.Context, conn *tls.Conn, req *enroll.Request) (enroll.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.NetConn().Close() })()
	// A busy member may refuse and close before it reads, so a failed write is no reason not to read.
	writeErr := json.NewEncoder(conn).Encode(req)
	line, err := bufio.NewReader(io.LimitReader(conn, enroll.MaxResponse)).ReadBytes('\n')
	switch {
	case err == nil:
		return parseResponse(line)
	case ctx.Err() != nil:
		return enroll.Response{}, errNoAnswer
	case len(line) == enroll.MaxResponse:
		return enroll.Response{}, errors.New("the member's response is too large")
	case writeErr != nil:
		err = writeErr
	}
	return enroll.Response{}, fmt.Errorf("the connection ended before the member answered: %w", err)
}
