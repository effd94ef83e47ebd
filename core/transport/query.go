package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
)

const (
	maxQuerySize = 1 << 20
	// unknownKind is the prefix with which every release rejects an unknown kind of connection.
	// Peers match it, so it must not change.
	unknownKind = "unknown connection kind"
)

// ErrNoQueries means that the peer runs a release without Query.
var ErrNoQueries = errors.New("the peer's release does not support queries")

// Query sends a request to a peer's Config.Answer and returns the response. It uses a separate
// connection, so that raft messages never wait behind it.
func (t *Transport) Query(ctx context.Context, to uint64, question []byte) ([]byte, error) {
	p := t.peer(to)
	since := t.ActiveSince(to)
	if p == nil || since.IsZero() {
		return nil, errors.New("not connected")
	}
	// An older peer logs each refusal, so it is asked again only after it has reconnected.
	if at, _ := t.noQueries.Load(to); at == since.UnixNano() {
		return nil, ErrNoQueries
	}
	conn, err := t.dial(ctx, p.urls(), p.hello(queryConn))
	if errors.Is(err, ErrRefused) && strings.Contains(err.Error(), unknownKind) {
		t.noQueries.Store(to, since.UnixNano())
		return nil, ErrNoQueries
	}
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := sendFrame(conn, question); err != nil {
		return nil, err
	}
	return readFrame(bufio.NewReader(conn), nil)
}

// checkQuery accepts queries only from known members. An unknown sender may send raft messages
// because it may be the leader, but its queries are not essential.
func (t *Transport) checkQuery(h hello) (status, string) {
	if t.cfg.Handler.MemberStatus(h.from) != Current {
		return statusRefused, fmt.Sprintf("member %s does not belong to this cluster", formatID(h.from))
	}
	return statusOK, ""
}

func (t *Transport) serveQuery(conn net.Conn) error {
	question, err := readFrameUpTo(bufio.NewReader(conn), maxQuerySize, nil)
	if err != nil {
		return err
	}
	return sendFrame(conn, t.cfg.Answer(question))
}
