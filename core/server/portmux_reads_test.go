package server

import (
	"io"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/overload"
	"github.com/musterhq/muster/internal/limit/fairshare"
)

// routedConn returns the server's end of a gRPC connection, on which the client is sending a request.
func routedConn(t *testing.T, m *portMux, request string) net.Conn {
	t.Helper()
	client, server := net.Pipe()
	if err := m.acquireSlot(hostOf(server)); err != nil {
		t.Fatal(err)
	}
	go m.route(&clientConn{Conn: server, mux: m, host: hostOf(server)}, protocols{plain: true})
	go io.WriteString(client, preface+request)
	conn, err := m.grpc.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if _, err := io.ReadFull(conn, make([]byte, len(preface))); err != nil {
		t.Fatal(err)
	}
	return conn
}

func TestAFloodOfRequestsWaitsAndRenewalsPassIt(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		const flood, steps = 2000, 4
		counter := prometheus.NewCounter(prometheus.CounterOpts{Name: "x"})
		m := newPortMux(slog.New(slog.DiscardHandler), 4*flood, nil, counter, counter)
		defer m.close()
		var conns []net.Conn
		for range flood {
			conns = append(conns, routedConn(t, m, strings.Repeat("x", 2*smallRead)))
		}
		renewal := routedConn(t, m, "renew")
		<-time.After(2 * admissionTime)

		read := func(c net.Conn) {
			if _, err := c.Read(make([]byte, 1024)); err != nil {
				t.Error(err)
			}
		}
		var begun, ended, most, beforeRenewal atomic.Int64
		var served sync.WaitGroup
		for _, c := range conns {
			served.Go(func() {
				read(c)
				n := begun.Add(1)
				most.Store(max(most.Load(), n-ended.Load()))
				if n == flood/10 { // the rest of the flood is waiting
					read(renewal)
					beforeRenewal.Store(begun.Load())
				}
				for range steps {
					runtime.Gosched()
				}
				ended.Add(1)
			})
		}
		served.Wait()
		if most.Load() > flood/10 {
			t.Errorf("%d of %d requests were in progress at once", most.Load(), flood)
		}
		if beforeRenewal.Load() > flood/2 {
			t.Errorf("the renewal waited for %d of %d requests", beforeRenewal.Load(), flood)
		}
	})
}

func TestALargeRequestWaitsOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const frame, frames = 16 << 10, 75
		counter := prometheus.NewCounter(prometheus.CounterOpts{Name: "x"})
		m := newPortMux(slog.New(slog.DiscardHandler), 100, nil, counter, counter)
		defer m.close()
		conn := routedConn(t, m, strings.Repeat("x", frame*frames)+"renew")
		<-time.After(admissionTime)
		m.reads.credit, m.smallReads.credit = frames, frames
		turns := func() int { return 2*frames - m.reads.credit - m.smallReads.credit }
		for range frames {
			<-time.After(admissionTime) // a busy member runs other goroutines between two frames
			if _, err := io.ReadFull(conn, make([]byte, frame)); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := io.ReadFull(conn, make([]byte, len("renew"))); err != nil {
			t.Fatal(err)
		}
		if turns() != 1 {
			t.Errorf("the request and the renewal behind it took %d turns, want 1", turns())
		}
	})
}

func TestInputThatWaitsForLongMakesACrowd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &portMux{handshakes: fairshare.NewGate(2), log: slog.New(slog.DiscardHandler)}
		m.smallReads.waiting = []waitingRead{{since: time.Now()}}
		<-time.After(3 * time.Second)
		if new(overload.Detector).Observe(0, m.load()).ExcusesSilence {
			t.Error("a member that still answers within its clients' timeouts would keep dead clients' leases")
		}
		<-time.After(2 * time.Second)
		if !new(overload.Detector).Observe(0, m.load()).ExcusesSilence {
			t.Error("leases would expire while their renewals time out")
		}
	})
}

// anyUser is a user database that enables authentication.
type anyUser struct{ access.Users }

func (anyUser) Enabled() bool { return true }

func TestAFloodDelaysNeitherOtherClientsNorHandshakes(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const flood = 4000
	host := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{127, 1, byte(i >> 8), byte(i)}) }
	request := func(c *clientConn) error {
		c.awaitAdmission(2 * smallRead)
		return nil
	}
	handshake := func(c *clientConn) error {
		defer c.endTurn()
		return c.awaitTurn(t.Context())
	}
	client := func(certificate, user string) *access.Conn {
		c := &access.Conn{CommonName: certificate}
		ctx, err := access.New(anyUser{}).AuthorizeAs(t.Context(), access.User, access.Caller{User: user})
		if err != nil {
			t.Fatal(err)
		}
		c.NoteCaller(ctx)
		return c
	}
	heavy := client("", "heavy")
	for _, c := range []struct {
		name   string
		hosts  int // that share the flood
		host   netip.Addr
		client *access.Conn
		act    func(*clientConn) error
	}{
		{"another host's request", 1, host(1), heavy, request},
		{"a request with another certificate", 1, host(0), client("light", "heavy"), request},
		{"another user's request", 1, host(0), client("", "light"), request},
		{"a login", 1, host(0), new(access.Conn), request},
		{"a handshake from the flooding host", 1, host(0), nil, handshake},
		{"a handshake beside many hosts", flood, host(flood), nil, handshake},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := &portMux{handshakes: fairshare.NewGate(2)}
			conn, _ := net.Pipe()
			defer conn.Close()
			var admitted atomic.Int64
			var served sync.WaitGroup
			for i := range flood {
				served.Go(func() {
					(&clientConn{mux: m, host: host(i % c.hosts), client: heavy}).awaitAdmission(2 * smallRead)
					if admitted.Add(1) != flood/10 { // the rest of the flood is waiting
						return
					}
					if err := c.act(&clientConn{Conn: conn, mux: m, host: c.host, client: c.client}); err != nil {
						t.Error(err)
					}
					if n := admitted.Load(); n > flood/2 {
						t.Errorf("it waited for %d of %d requests", n, flood)
					}
				})
			}
			served.Wait()
		})
	}
}
