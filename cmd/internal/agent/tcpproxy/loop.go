package tcpproxy

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"
)

// Loop detection. A gateway's endpoint may be the gateway itself, or another gateway that leads
// back to it. The gateway would then open connections until it ran out of file descriptors.
// Comparing names or addresses cannot find every such loop. So the gateway sends each endpoint a
// request with a unique marker, and checks whether that request comes back.

const (
	// firstReadTimeout is how long the proxy waits for a client's first bytes before it connects to
	// a member anyway.
	firstReadTimeout = 5 * time.Second
	// firstReadSize is the size of the buffer for a client's first bytes. It is large enough for
	// the probe request with which a gateway detects loops.
	firstReadSize = 512
	// probeTimeout is how long a loop probe waits for a connection. The probe then waits up to this
	// long again for a response, or for its own request to arrive back at this gateway.
	probeTimeout = time.Second
)

// A probe consists of probeStart, a marker that begins with markPrefix, the endpoint and probeEnd.
const (
	probeStart = "GET /health HTTP/1.1\r\nHost: localhost\r\nUser-Agent: "
	markPrefix = "muster-gateway-"
	probeEnd   = "\r\nConnection: close\r\n\r\n"
)

var errLoop = errors.New("leads back to this gateway: set --endpoints to the addresses of the cluster members")

// loopDetector recognizes the probes that this gateway has sent.
type loopDetector struct {
	once     sync.Once
	mark     string
	returned sync.Map // endpoints whose probe came back
}

func (c *loopDetector) marker() string {
	c.once.Do(func() { c.mark = markPrefix + rand.Text() })
	return c.mark
}

// isOwnProbe reports whether a connection's first bytes are a probe that this gateway sent itself.
// If so, it records the probed endpoint.
func (c *loopDetector) isOwnProbe(first []byte) bool {
	_, rest, ok := strings.Cut(string(first), c.marker()+"/")
	if ok {
		endpoint, _, _ := strings.Cut(rest, "\r")
		c.returned.Store(endpoint, true)
	}
	return ok
}

// Check returns an error for each endpoint that leads back to this gateway, which must already be
// serving. It ignores unreachable endpoints.
func (p *Proxy) Check(ctx context.Context) error {
	errs := make([]error, len(p.Endpoints))
	var wg sync.WaitGroup
	for i, e := range p.Endpoints {
		wg.Go(func() {
			if p.leadsBack(ctx, e) {
				errs[i] = fmt.Errorf("%s %w", e, errLoop)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (p *Proxy) leadsBack(ctx context.Context, endpoint string) bool {
	d := net.Dialer{Timeout: probeTimeout}
	conn, err := d.DialContext(ctx, "tcp", endpoint)
	if err != nil {
		return false
	}
	defer conn.Close()
	if isSelf(conn, p.listenAddr()) {
		return true
	}
	_ = conn.SetDeadline(time.Now().Add(probeTimeout)) // if conn is closed, the write below fails
	// Any reply will do. A member responds with its health, or with an error if it expects TLS.
	if _, err := io.WriteString(conn, probeStart+p.loops.marker()+"/"+endpoint+probeEnd); err != nil {
		return false
	}
	_, _ = io.Copy(io.Discard, io.LimitReader(conn, 1<<16))
	_, back := p.loops.returned.LoadAndDelete(endpoint)
	return back
}

// isSelf reports whether conn is connected to listener: either the addresses match, or listener is
// bound to all addresses and conn leads to this host.
func isSelf(conn net.Conn, listener net.Addr) bool {
	to, ok1 := conn.RemoteAddr().(*net.TCPAddr)
	from, ok2 := conn.LocalAddr().(*net.TCPAddr)
	own, ok3 := listener.(*net.TCPAddr)
	if !ok1 || !ok2 || !ok3 || to.Port != own.Port {
		return false
	}
	return to.IP.Equal(own.IP) || own.IP.IsUnspecified() && (to.IP.IsLoopback() || to.IP.Equal(from.IP))
}
