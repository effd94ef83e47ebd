package tcpproxy

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// echo starts a server that replies with its name and the data that it received.
func echo(t *testing.T, name string) string {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lis.Close() })
	go func() {
		for {
			c, err := lis.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				said, _ := io.ReadAll(c)
				_, _ = io.WriteString(c, name+string(said))
			}()
		}
	}()
	return lis.Addr().String()
}

func TestRoundRobinSkipsUnreachableMembers(t *testing.T) {
	gone, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	gone.Close()
	p := &Proxy{Endpoints: []string{gone.Addr().String(), echo(t, "a"), echo(t, "b")}, RetryDelay: time.Hour, Logger: slog.New(slog.DiscardHandler)}
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- p.Serve(ctx, lis) }()
	answers := map[string]int{}
	for range 6 {
		c, err := net.Dial("tcp", lis.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.WriteString(c, "!")
		_ = c.(*net.TCPConn).CloseWrite()
		b, err := io.ReadAll(c)
		if err != nil {
			t.Error(err)
		}
		c.Close()
		answers[string(b)]++
	}
	if answers["a!"] < 2 || answers["b!"] < 2 || len(answers) != 2 {
		t.Errorf("%v", answers)
	}
	cancel()
	if err := <-served; err != nil {
		t.Error(err)
	}
}

// start serves until the test ends.
func start(t *testing.T, listen string, endpoints ...string) (*Proxy, string) {
	t.Helper()
	lis, err := net.Listen("tcp", listen)
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{Endpoints: endpoints, RetryDelay: time.Hour, Logger: slog.New(slog.DiscardHandler)}
	if len(endpoints) == 0 {
		p.Endpoints = []string{lis.Addr().String()}
	}
	p.mu.addr = lis.Addr()
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- p.Serve(ctx, lis) }()
	t.Cleanup(func() {
		cancel()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	return p, lis.Addr().String()
}

// An undetected loop opens connections until the process runs out of file descriptors (etcd's
// CVE-2020-15114).
func TestAGatewayDoesNotLeadToItself(t *testing.T) {
	own := []string{"127.0.0.1", "127.0.0.2", "localhost", "0.0.0.0", "::", "::1", "::ffff:127.0.0.1"}
	if addrs, err := net.InterfaceAddrs(); err == nil {
		for _, a := range addrs {
			if ip := a.(*net.IPNet).IP; !ip.IsLinkLocalUnicast() {
				own = append(own, ip.String())
			}
		}
	}
	p, addr := start(t, ":0")
	_, port, _ := net.SplitHostPort(addr)
	for _, ip := range own {
		p := &Proxy{Endpoints: []string{net.JoinHostPort(ip, port)}, RetryDelay: time.Hour, Logger: p.Logger}
		p.mu.addr = &net.TCPAddr{IP: net.IPv6unspecified, Port: mustPort(t, port)}
		if err := p.Check(t.Context()); !errors.Is(err, errLoop) {
			t.Errorf("%s: %v", ip, err)
		}
		if c := p.dial(t.Context(), nil); c != nil {
			c.Close()
			t.Errorf("the proxy connected to itself at %s", ip)
		}
	}
}

func mustPort(t *testing.T, s string) int {
	t.Helper()
	n, err := strconv.Atoi(s)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func TestTwoGatewaysDoNotLeadToEachOther(t *testing.T) {
	later, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_, first := start(t, "127.0.0.1:0", later.Addr().String())
	member := echo(t, "a member ")
	_, fine := start(t, "127.0.0.1:0", member)
	p := &Proxy{Endpoints: []string{member, fine, first}, RetryDelay: time.Hour, Logger: slog.New(slog.DiscardHandler)}
	p.mu.addr = later.Addr()
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- p.Serve(ctx, later) }()
	if err := p.Check(ctx); !errors.Is(err, errLoop) || !strings.HasPrefix(err.Error(), first+" ") || strings.Contains(err.Error(), "\n") {
		t.Errorf("%v; want %s refused alone", err, first)
	}
	cancel()
	if err := <-served; err != nil {
		t.Error(err)
	}
}
