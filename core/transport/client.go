package transport

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"
)

// errClient means that a client connected to the peer port, which is a common mistake.
var errClient = fmt.Errorf("%w: a client connected to the peer port instead of --listen-client-urls", errNotHello)

// startsHTTP reports whether the first eight bytes of a connection are the start of an HTTP/1 or
// HTTP/2 request.
func startsHTTP(first string) bool {
	verbs := []string{"PRI * HT", "GET /", "HEAD /", "POST /", "PUT /", "DELETE /", "OPTIONS "}
	return slices.ContainsFunc(verbs, func(verb string) bool { return strings.HasPrefix(first, verb) })
}

// redirect answers a client that connected to the peer port with an HTTP error that explains the
// mistake. A gRPC client reports it as an unexpected HTTP/1.1 response.
func redirect(conn net.Conn) {
	const body = "this is a member's peer port, which only other members use: connect to one of its client URLs (--listen-client-urls) instead\n"
	_, err := fmt.Fprintf(conn, "HTTP/1.1 421 Misdirected Request\r\nContent-Type: text/plain\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", len(body), body)
	if err != nil || conn.SetReadDeadline(time.Now().Add(time.Second)) != nil {
		return
	}
	// Closing with unread data would reset the connection and discard the response.
	_, _ = io.CopyN(io.Discard, conn, 64<<10)
}
