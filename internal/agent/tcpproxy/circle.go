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

// A gateway whose member is itself, or another gateway that leads back here, would connect in a circle until there are no
// descriptors left. Who sends himself a mark finds that out, under whatever name or address he goes.

const (
	// firstWait is how long a connection is waited for to say something before a member is connected to it.
	firstWait = 5 * time.Second
	// firstBytes holds what the check of a gateway sends.
	firstBytes = 512
	// checkWait is how long a check waits for its mark, or for an answer.
	checkWait = time.Second
)

var errCircle = errors.New("leads back to this gateway: name the members' own addresses")

// circle finds out whether an endpoint leads back.
type circle struct {
	once  sync.Once
	mark  string
	found sync.Map // marks that came back: the endpoint's check has its own
}

func (c *circle) name() string {
	c.once.Do(func() { c.mark = "muster-gateway-" + rand.Text() })
	return c.mark
}

// came tells whether a connection's first bytes are a check of this very gateway.
func (c *circle) came(first []byte) bool {
	_, rest, ok := strings.Cut(string(first), c.name()+"/")
	if ok {
		endpoint, _, _ := strings.Cut(rest, "\r")
		c.found.Store(endpoint, true)
	}
	return ok
}

// Check refuses endpoints that lead back to this gateway, which serves already. Those that can't be reached are passed over.
func (p *Proxy) Check(ctx context.Context) error {
	errs := make([]error, len(p.Endpoints))
	var wg sync.WaitGroup
	for i, e := range p.Endpoints {
		wg.Go(func() {
			if p.leadsBack(ctx, e) {
				errs[i] = fmt.Errorf("%s %w", e, errCircle)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (p *Proxy) leadsBack(ctx context.Context, endpoint string) bool {
	d := net.Dialer{Timeout: checkWait}
	conn, err := d.DialContext(ctx, "tcp", endpoint)
	if err != nil {
		return false
	}
	defer conn.Close()
	if itself(conn, p.own()) {
		return true
	}
	_ = conn.SetDeadline(time.Now().Add(checkWait)) // a closed one fails below
	// A member answers how it is, or that it speaks TLS.
	if _, err := fmt.Fprintf(conn, "GET /health HTTP/1.1\r\nHost: localhost\r\nUser-Agent: %s/%s\r\nConnection: close\r\n\r\n", p.circle.name(), endpoint); err != nil {
		return false
	}
	_, _ = io.Copy(io.Discard, io.LimitReader(conn, 1<<16))
	_, back := p.circle.found.LoadAndDelete(endpoint)
	return back
}

// itself tells whether a connection has arrived at the listener of its own process: by its address, or, where
// that listens on all, by one that this host has.
func itself(conn net.Conn, listener net.Addr) bool {
	to, ok1 := conn.RemoteAddr().(*net.TCPAddr)
	from, ok2 := conn.LocalAddr().(*net.TCPAddr)
	own, ok3 := listener.(*net.TCPAddr)
	if !ok1 || !ok2 || !ok3 || to.Port != own.Port {
		return false
	}
	return to.IP.Equal(own.IP) || own.IP.IsUnspecified() && (to.IP.IsLoopback() || to.IP.Equal(from.IP))
}
