package dnsserver

import (
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/forward"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// resolver starts a UDP upstream that has the addresses of www.example and one PTR record. It never
// answers queries below "silent.".
func resolver(t testing.TB) netip.AddrPort {
	t.Helper()
	pc, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &dns.Server{PacketConn: pc, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		switch name := q.Question[0].Name; {
		case strings.HasSuffix(name, ".silent."):
			return
		case name == "www.example." && q.Question[0].Qtype == dns.TypeA:
			rr, _ := dns.NewRR("www.example. 60 A 192.0.2.1")
			m.Answer = []dns.RR{rr}
		case name == "many.example.":
			for i := range byte(40) {
				m.Answer = append(m.Answer, &dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 600}, A: net.IP{192, 0, 2, i}})
			}
			m.Compress = true
		case name == "none.example.":
			soa, _ := dns.NewRR("example. 60 SOA ns.example. admin.example. 1 1 1 1 60")
			m.Rcode, m.Ns = dns.RcodeNameError, []dns.RR{soa}
		case name == "9.0.0.10.in-addr.arpa.":
			rr, _ := dns.NewRR(name + " 60 PTR printer.example.")
			m.Answer = []dns.RR{rr}
		default:
			m.Rcode = dns.RcodeNameError
		}
		_ = w.WriteMsg(m)
	})}
	started, done := make(chan struct{}), make(chan struct{})
	s.NotifyStartedFunc = func() { close(started) }
	go func() { defer close(done); _ = s.ActivateAndServe() }()
	<-started
	t.Cleanup(func() { _ = s.Shutdown(); <-done })
	return netip.MustParseAddrPort(pc.LocalAddr().String())
}

func exchange(t testing.TB, c *dns.Conn, msg []byte) *dns.Msg {
	t.Helper()
	if _, err := c.Write(msg); err != nil {
		t.Fatal(err)
	}
	m, err := c.ReadMsg()
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestExternalNamesAreForwarded(t *testing.T) {
	prereq.Loopback(t, "127.0.0.2")
	snap := catalog.NewSnapshot(7, makeInstances("web", 3, false)...).WithPolicy(registry.Service{
		NS: "default", Name: "mail", ExternalName: "www.example",
	})
	s := open(t, Config{Source: sourceOf(snap), Listen: ":0", Forward: []netip.AddrPort{resolver(t)}})
	for _, network := range []string{"udp", "tcp"} {
		t.Run(network, func(t *testing.T) {
			// Send the query to 127.0.0.2. The reply must then come from that address, and not from
			// the system's default source address.
			conn, err := net.Dial(network, netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), s.Addr().Port()).String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
			c := &dns.Conn{Conn: conn, UDPSize: 4096}
			for range 2 { // forwarded, then cached
				m := exchange(t, c, packed(t, "wWw.example.", dns.TypeA, edns(1232)))
				if len(m.Answer) != 1 || m.Answer[0].Header().Name != "wWw.example." || !m.RecursionAvailable || m.Authoritative {
					t.Errorf("got %v", m)
				}
			}
			m := exchange(t, c, packed(t, "mail.svc.muster.internal.", dns.TypeA))
			if len(m.Answer) != 2 || m.Answer[0].Header().Rrtype != dns.TypeCNAME || m.Answer[1].Header().Rrtype != dns.TypeA {
				t.Errorf("an external name isn't followed: %v", m)
			}
			if m := exchange(t, c, packed(t, "9.0.0.10.in-addr.arpa.", dns.TypePTR)); len(m.Answer) != 1 {
				t.Errorf("PTR query for an unregistered address: %v", m)
			}
			if m := exchange(t, c, packed(t, web, dns.TypeA)); len(m.Answer) != 3 || !m.RecursionAvailable {
				t.Errorf("local name: %v", m)
			}
			if m := exchange(t, c, packed(t, "www.example.", dns.TypeA, func(m *dns.Msg) { m.RecursionDesired = false })); m.Rcode != dns.RcodeRefused {
				t.Errorf("a query without RD was answered from the forwarding cache: %v", m)
			}
		})
	}
}

func TestUntrustedClientsCannotUseForwarding(t *testing.T) {
	r := newTestResponder(t, sourceOf(catalog.NewSnapshot(7)), false)
	f, err := forward.New([]netip.AddrPort{resolver(t)}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	r.forward = f
	r.askFrom(t, client, packed(t, "www.example.", dns.TypeA))
	if r.forwarded == nil {
		t.Fatal("a trusted client's query was not forwarded")
	}
	f.Ask(r.forwarded.question)
	if m := r.askFrom(t, untrusted, packed(t, "www.example.", dns.TypeA)); m.Rcode != dns.RcodeRefused || m.RecursionAvailable || r.forwarded != nil {
		t.Errorf("got %v", m)
	}
}

// The number of goroutines must be bounded when an upstream hangs. CoreDNS once reached 2.8 million
// goroutines and 60 GB this way (coredns#6573).
func TestForwardingGoroutinesAreBounded(t *testing.T) {
	s := open(t, Config{Source: sourceOf(catalog.NewSnapshot(7, makeInstances("web", 3, false)...)), Forward: []netip.AddrPort{resolver(t)}})
	before := runtime.NumGoroutine()
	flood := dial(t, "udp", s)
	for i := range 5000 {
		if _, err := flood.Write(packed(t, "n"+string(rune('a'+i%26))+strings.Repeat("x", i/26%60)+strings.Repeat("y", i/1560)+".silent.", dns.TypeA, edns(1232))); err != nil {
			t.Fatal(err)
		}
		if i%500 == 499 {
			// Wait for the answer to a new query. By then, the server has read every earlier packet
			// that the kernel did not drop.
			c := dial(t, "udp", s)
			if m := exchange(t, c, packed(t, web, dns.TypeA)); len(m.Answer) != 3 {
				t.Fatalf("local names are not answered under load: %v", m)
			}
		}
	}
	if n := runtime.NumGoroutine() - before; n > 2100 {
		t.Errorf("%d goroutines more than before the flood", n)
	}
	_ = flood.SetReadDeadline(time.Now().Add(10 * time.Second))
	for {
		m, err := flood.ReadMsg()
		if err != nil {
			t.Fatalf("no reply reported too many waiting queries: %v", err)
		}
		if m.Rcode == dns.RcodeServerFailure && edeOf(m) == dns.ExtendedErrorCodeNetworkError {
			return
		}
	}
}
