package transport

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

// Tokens are shared secrets with which members authenticate each other at the start of a
// connection. A member accepts any of them and dials with the first, so tokens can be rotated one
// member at a time. If there are none, connections are not authenticated. Every kind of connection
// needs a token, because even a query reveals the members.
//
// The dialer sends a magic string and a 32-byte nonce, and the listener replies with a status and
// its own nonce. Each side then sends an HMAC of both nonces, keyed with the token. The token is
// never transmitted, so a mistyped URL cannot reveal it. The traffic that follows is neither
// encrypted nor authenticated; use TLS for that.
type Tokens [][]byte

const (
	tokenMagic = "MUSTERTK"
	// nonceSize is chosen so that tokenMagic and the nonce together are longer than the fixed part
	// of a hello message. A peer that expects a hello instead of a token therefore does not block
	// waiting for more bytes.
	nonceSize = 32
)

// ErrToken means that two members have no token in common.
var ErrToken = errors.New("no join token in common: use the same --join-token-file on all members")

func proof(token []byte, role string, dialerNonce, listenerNonce []byte) []byte {
	m := hmac.New(sha256.New, token)
	for _, part := range [][]byte{[]byte(role), dialerNonce, listenerNonce} {
		m.Write(part)
	}
	return m.Sum(nil)
}

// Dial wraps the given dial function so that each connection is mutually authenticated with the
// first token.
func (t Tokens) Dial(dial func(context.Context, string) (net.Conn, error)) func(context.Context, string) (net.Conn, error) {
	if len(t) == 0 {
		return dial
	}
	if dial == nil {
		dial = DialURL
	}
	return func(ctx context.Context, raw string) (net.Conn, error) {
		conn, err := dial(ctx, raw)
		if err != nil {
			return nil, err
		}
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		if err := errors.Join(conn.SetDeadline(time.Now().Add(dialTimeout)), t.authenticate(conn), conn.SetDeadline(time.Time{})); err != nil {
			conn.Close()
			return nil, err
		}
		return conn, nil
	}
}

func (t Tokens) authenticate(conn net.Conn) error {
	dialerNonce, listenerNonce := make([]byte, nonceSize), make([]byte, nonceSize)
	_, _ = rand.Read(dialerNonce) // never fails
	if _, err := conn.Write(append([]byte(tokenMagic), dialerNonce...)); err != nil {
		return err
	}
	if err := readStatus(conn); err != nil {
		if errors.Is(err, ErrRefused) {
			return err
		}
		return fmt.Errorf("%w (the peer does not seem to use a token: %w)", ErrToken, err)
	}
	if _, err := io.ReadFull(conn, listenerNonce); err != nil {
		return err
	}
	if _, err := conn.Write(proof(t[0], "member", dialerNonce, listenerNonce)); err != nil {
		return err
	}
	if err := readStatus(conn); err != nil {
		return err
	}
	theirs := make([]byte, sha256.Size)
	if _, err := io.ReadFull(conn, theirs); err != nil {
		return err
	}
	if !hmac.Equal(theirs, proof(t[0], "cluster", dialerNonce, listenerNonce)) {
		return fmt.Errorf("%w: the peer did not prove that it has the token", ErrToken)
	}
	return nil
}

// verify performs the listener's side of the handshake, accepting any of the tokens.
func (t Tokens) verify(conn net.Conn) error {
	if len(t) == 0 {
		return nil
	}
	head := make([]byte, len(tokenMagic))
	if _, err := io.ReadFull(conn, head); err != nil {
		return fmt.Errorf("%w: %w", errNotHello, err)
	}
	refuse := func() error {
		_ = writeStatus(conn, statusRefused, ErrToken.Error())
		return ErrToken
	}
	if string(head) != tokenMagic {
		if _, err := readHello(io.MultiReader(bytes.NewReader(head), conn)); err != nil {
			return err
		}
		return refuse() // the peer sent a hello without a token
	}
	dialerNonce, listenerNonce, theirs := make([]byte, nonceSize), make([]byte, nonceSize), make([]byte, sha256.Size)
	_, _ = rand.Read(listenerNonce)
	if _, err := io.ReadFull(conn, dialerNonce); err != nil {
		return err
	}
	if err := writeStatus(conn, statusOK, ""); err != nil {
		return err
	}
	if _, err := conn.Write(listenerNonce); err != nil {
		return err
	}
	if _, err := io.ReadFull(conn, theirs); err != nil {
		return err
	}
	for _, token := range t {
		if hmac.Equal(theirs, proof(token, "member", dialerNonce, listenerNonce)) {
			if err := writeStatus(conn, statusOK, ""); err != nil {
				return err
			}
			_, err := conn.Write(proof(token, "cluster", dialerNonce, listenerNonce))
			return err
		}
	}
	return refuse()
}
