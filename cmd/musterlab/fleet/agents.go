package fleet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/miekg/dns"
)

// A realAgent is an agent process of Muster or Consul, and the clients that ask it.
type realAgent struct {
	*child
	dataDir string
	used    []service
	dnsAddr string
	// api, if set, is the URL of a Consul API. The agent is then asked there instead of over DNS.
	api  string
	http *http.Client
	// downloaded counts the bytes from the members, if the agent connects through relays.
	downloaded atomic.Int64

	conn *dns.Conn
}

// ports returns the ports with which the agent answers for a service. Calls must not overlap.
func (a *realAgent) ports(ctx context.Context, s service) (ports []int, err error) {
	if a.api != "" {
		ports, _, err = a.query(ctx, s, "")
		return ports, err
	}
	// TCP has room for all instances.
	client := dns.Client{Net: "tcp", Timeout: 3 * time.Second}
	if a.conn == nil {
		if a.conn, err = client.DialContext(ctx, a.dnsAddr); err != nil {
			return nil, err
		}
	}
	m, _, err := client.ExchangeWithConnContext(ctx, new(dns.Msg).SetQuestion(s.String()+".svc.muster.internal.", dns.TypeSRV), a.conn)
	if err != nil {
		a.conn.Close()
		a.conn = nil
		return nil, err
	}
	if m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError {
		return nil, fmt.Errorf("%s answers %s for %s", a.name, dns.RcodeToString[m.Rcode], s)
	}
	for _, rr := range m.Answer {
		if srv, ok := rr.(*dns.SRV); ok {
			ports = append(ports, int(srv.Port))
		}
	}
	return ports, nil
}

// query makes a query of Consul's API, which blocks if it has an index.
func (a *realAgent) query(ctx context.Context, s service, index string) (ports []int, next string, err error) {
	url := a.api + "/v1/health/service/" + s.String() + "?passing&stale"
	if index != "" {
		url += "&index=" + index
	}
	b, header, err := fetchWithHeader(ctx, a.http, http.MethodGet, url, nil)
	return scanPorts(b), header.Get("X-Consul-Index"), err
}

// scanPorts returns the distinct values of "Port" in compact JSON. Decoding the responses would
// cost more than serving them.
func scanPorts(b []byte) (ports []int) {
	for {
		var found bool
		if _, b, found = bytes.Cut(b, []byte(`"Port":`)); !found {
			return ports
		}
		digits := len(b) - len(bytes.TrimLeft(b, "0123456789"))
		if port, err := strconv.Atoi(string(b[:digits])); err == nil && !slices.Contains(ports, port) {
			ports = append(ports, port)
		}
	}
}

// askAll asks for each of the services that the agent's host uses.
func (a *realAgent) askAll(ctx context.Context) error {
	for _, s := range a.used {
		if _, err := a.ports(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

func (a *realAgent) launch(ctx context.Context) error {
	if err := a.start(); err != nil {
		return err
	}
	return a.await(ctx, a.askAll)
}

func (a *realAgent) restart(ctx context.Context) error {
	a.stop(syscall.SIGTERM)
	return a.launch(ctx)
}

// follow passes the agent's answers to t until ctx ends.
func (a *realAgent) follow(ctx context.Context, t *tracker) {
	if a.api == "" {
		a.pollDNS(ctx, t)
		return
	}
	var wg sync.WaitGroup
	for _, s := range a.used {
		wg.Go(func() {
			for index := ""; ctx.Err() == nil; {
				ports, next, err := a.query(ctx, s, index)
				if err != nil {
					_ = sleep(ctx, 100*time.Millisecond) // a lasting error shows as missing deliveries
					continue
				}
				index = next
				t.observePorts(s, time.Now(), ports)
			}
		})
	}
	wg.Wait()
}

// pollDNS asks for a service from the time of a change until the answer has that change. The
// interval is 3 ms, or a tenth of the latency so far.
func (a *realAgent) pollDNS(ctx context.Context, t *tracker) {
	const interval = 3 * time.Millisecond
	for !t.complete() {
		pause := time.Hour
		for s, at := range t.awaited() {
			age := time.Since(at)
			if age < 0 {
				pause = min(pause, interval-age)
				continue
			}
			if ports, err := a.ports(ctx, s); err == nil {
				t.observePorts(s, time.Now(), ports)
			}
			pause = min(pause, max(interval, age/10))
		}
		if sleep(ctx, pause) != nil {
			return
		}
	}
}

// matches reports whether the agent answers as the truth says. An answer does not show which
// instances are suspect, so the instances of vanished hosts are ignored.
func (a *realAgent) matches(ctx context.Context, t truth, want map[service]digest) bool {
	for _, s := range a.used {
		ports, err := a.ports(ctx, s)
		if err != nil {
			ports, err = a.ports(ctx, s) // the agent closes idle connections
		}
		var got digest
		for _, port := range ports {
			slot, _ := splitPort(port)
			if _, exists := t[instance{s, slot}]; exists {
				got.add(port)
			}
		}
		if err != nil || got != want[s] {
			return false
		}
	}
	return true
}

// relay forwards connections to a member, and counts the bytes that the member sends. It returns the
// address to connect to.
func (f *fleet) relay(ctx context.Context, member string, count *atomic.Int64) (string, error) {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	f.onClose(func() { l.Close() })
	go func() {
		for {
			near, err := l.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err != nil {
				continue
			}
			go func() {
				defer near.Close()
				far, err := new(net.Dialer).DialContext(context.WithoutCancel(ctx), "tcp", member)
				if err != nil {
					return
				}
				go func() { _, _ = io.Copy(far, near); far.Close() }()
				_, _ = io.Copy(countingWriter{near, count}, far)
			}()
		}
	}()
	return l.Addr().String(), nil
}

type countingWriter struct {
	io.Writer
	count *atomic.Int64
}

func (w countingWriter) Write(b []byte) (int, error) {
	w.count.Add(int64(len(b)))
	return w.Writer.Write(b)
}
