package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
)

const maxQuerySize = 1 << 20

// Query sends a request to a peer and returns the response of that peer's Config.Answer function.
// It uses a separate connection, so that it never delays raft messages.
func (t *Transport) Query(ctx context.Context, to uint64, question []byte) ([]byte, error) {
	p := t.peer(to)
	if p == nil || t.ActiveSince(to).IsZero() {
		return nil, errors.New("not connected")
	}
	conn, err := t.dial(ctx, p.urls(), p.hello(queryConn))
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

// checkQuery accepts queries only from known members. This is stricter than for raft messages,
// which must be accepted from an unknown sender because it may be the leader.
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
