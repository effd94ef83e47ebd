package forward

import (
	"encoding/binary"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// upstream is a resolver on UDP and TCP whose answers a test may change.
type upstream struct {
	addr  netip.AddrPort
	asked atomic.Int32
	mu    sync.Mutex
	say   func(m *dns.Msg, tcp bool)
}

func (u *upstream) setHandler(say func(m *dns.Msg, tcp bool)) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.say = say
}

func startUpstream(t testing.TB, say func(m *dns.Msg, tcp bool)) *upstream {
	t.Helper()
	u := &upstream{say: say}
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	udp, err := net.ListenPacket("udp", tcp.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	u.addr = netip.MustParseAddrPort(tcp.Addr().String())
	for _, s := range []*dns.Server{{Listener: tcp}, {PacketConn: udp}} {
		s.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
			u.asked.Add(1)
			m := new(dns.Msg).SetReply(q)
			u.mu.Lock()
			u.say(m, s.Listener != nil)
			u.mu.Unlock()
			_ = w.WriteMsg(m)
		})
		started := make(chan struct{})
		s.NotifyStartedFunc = func() { close(started) }
		done := make(chan struct{})
		go func() { defer close(done); _ = s.ActivateAndServe() }()
		<-started
		t.Cleanup(func() { _ = s.Shutdown(); <-done })
	}
	return u
}

func open(t testing.TB, upstreams ...*upstream) *Forwarder {
	t.Helper()
	var addrs []netip.AddrPort
	for _, u := range upstreams {
		addrs = append(addrs, u.addr)
	}
	f, err := New(addrs, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Close)
	return f
}

func question(name string, qtype uint16) Question {
	wire := make([]byte, 255)
	end, err := dns.PackDomainName(name, wire, 0, nil, false)
	if err != nil {
		panic(err)
	}
	return Question{Name: string(wire[:end]), Type: qtype}
}

// message returns the DNS message that a server would build from a question and its reply.
func message(t testing.TB, q Question, r *Reply, now time.Time) *dns.Msg {
	t.Helper()
	wire := make([]byte, headerSize)
	wire[2], wire[3], wire[5] = 0x80, r.Rcode, 1
	binary.BigEndian.PutUint16(wire[6:], r.Answers)
	binary.BigEndian.PutUint16(wire[8:], r.Authority)
	binary.BigEndian.PutUint16(wire[10:], r.Additional)
	wire = append(wire, q.Name...)
	wire = binary.BigEndian.AppendUint16(wire, q.Type)
	wire = binary.BigEndian.AppendUint16(wire, dns.ClassINET)
	m := new(dns.Msg)
	if err := m.Unpack(r.Append(wire, now)); err != nil {
		t.Fatal(err)
	}
	return m
}

func record(s string) dns.RR {
	rr, err := dns.NewRR(s)
	if err != nil {
		panic(err)
	}
	return rr
}

func found(m *dns.Msg, _ bool) {
	m.Answer = []dns.RR{record("www.example. 300 A 192.0.2.1"), record("www.example. 200 A 192.0.2.2")}
}

func denied(m *dns.Msg, _ bool) {
	m.Rcode = dns.RcodeNameError
	m.Ns = []dns.RR{record("example. 3600 SOA ns.example. me.example. 1 2 3 4 3600")}
}

func TestAnswerIsCachedWithDecreasingTTL(t *testing.T) {
	u := startUpstream(t, found)
	f := open(t, u)
	now := time.Now()
	f.now = func() time.Time { return now }
	q := question("www.example.", dns.TypeA)
	if f.Known(q) != nil {
		t.Fatal("cached before the first query")
	}
	f.Ask(q)
	now = now.Add(150 * time.Second)
	m := message(t, q, f.Ask(q), now)
	if len(m.Answer) != 2 || m.Answer[0].Header().Ttl != 150 || m.Answer[1].Header().Ttl != 50 {
		t.Errorf("after 150 s the answer is %v", m.Answer)
	}
	if n := u.asked.Load(); n != 1 {
		t.Errorf("the upstream was queried %d times, want once", n)
	}
	now = now.Add(50 * time.Second)
	if f.Known(q) != nil {
		t.Error("still cached after its TTL")
	}
}

// An expired negative answer must not be served. CoreDNS's serve_stale option had this bug: it
// served such an answer for as long as clients kept querying the name (coredns#3586).
func TestNegativeAnswersAreNeverServedStale(t *testing.T) {
	u := startUpstream(t, denied)
	f := open(t, u)
	now := time.Now()
	f.now = func() time.Time { return now }
	q := question("www.example.", dns.TypeA)
	if r := f.Ask(q); r.Rcode != dns.RcodeNameError {
		t.Fatalf("rcode %d", r.Rcode)
	}
	down := func(m *dns.Msg, _ bool) { m.Rcode = dns.RcodeServerFailure }
	u.setHandler(down)
	now = now.Add(maxNegative)
	if f.Ask(q).Rcode != dns.RcodeServerFailure {
		t.Error("a denial outlived its TTL")
	}
	u.setHandler(found)
	now = now.Add(failureTTL)
	if f.Ask(q).Answers != 2 {
		t.Error("a new name stays hidden")
	}
	u.setHandler(down)
	now = now.Add(time.Hour)
	r := f.Ask(q)
	if m := message(t, q, r, now); !r.Stale || len(m.Answer) != 2 || m.Answer[0].Header().Ttl != 30 {
		t.Errorf("addresses aren't served beyond their TTL: %v", m)
	}
	now = now.Add(maxStale)
	if f.Ask(q).Rcode != dns.RcodeServerFailure {
		t.Error("a stale answer never expires")
	}
}

func TestFailoverToNextUpstream(t *testing.T) {
	bad := startUpstream(t, func(m *dns.Msg, _ bool) { m.Rcode = dns.RcodeRefused })
	good := startUpstream(t, found)
	f := open(t, bad, good)
	for _, name := range []string{"www.example.", "else.example."} {
		if r := f.Ask(question(name, dns.TypeA)); r.Answers != 2 {
			t.Errorf("%s: %+v", name, r)
		}
	}
	if n := bad.asked.Load(); n != 1 {
		t.Errorf("the failing upstream was queried %d times, want once", n)
	}
}

func TestTruncatedReplyIsRetriedOverTCP(t *testing.T) {
	f := open(t, startUpstream(t, func(m *dns.Msg, tcp bool) {
		found(m, tcp)
		if !tcp {
			m.Truncated, m.Answer = true, nil
		}
	}))
	if r := f.Ask(question("www.example.", dns.TypeA)); r.Answers != 2 {
		t.Errorf("got %+v", r)
	}
}

func TestSpecialNamesAreNotForwarded(t *testing.T) {
	u := startUpstream(t, found)
	f := open(t, u)
	for name, want := range map[string]string{"localhost.": "127.0.0.1", "x.localhost.": "127.0.0.1", "x.onion.": "", "invalid.": ""} {
		q := question(name, dns.TypeA)
		m := message(t, q, f.Ask(q), time.Now())
		if want == "" && m.Rcode != dns.RcodeNameError || want != "" && !strings.HasSuffix(m.Answer[0].String(), want) {
			t.Errorf("%s: %v", name, m)
		}
	}
	if n := u.asked.Load(); n != 0 {
		t.Errorf("the upstream was queried %d times", n)
	}
}

func FuzzAnyUpstreamAnswer(f *testing.F) {
	q := question("www.example.", dns.TypeA)
	for _, say := range []func(*dns.Msg, bool){found, denied} {
		m := new(dns.Msg).SetQuestion("www.example.", dns.TypeA)
		say(m, false)
		m.SetEdns0(1232, true)
		b, err := m.Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m := new(dns.Msg)
		if m.Unpack(b) != nil {
			return
		}
		m.Question = []dns.Question{{Name: "www.example.", Qtype: dns.TypeA, Qclass: dns.ClassINET}}
		m.Rcode &= 1
		now := time.Now()
		r, err := newReply(m, now)
		if err != nil {
			return
		}
		got := message(t, q, r, now.Add(time.Minute))
		if len(got.Answer) != int(r.Answers) || len(got.Ns) != int(r.Authority) || len(got.Extra) != int(r.Additional) {
			t.Errorf("records were lost: %v", got)
		}
	})
}

func TestMismatchedResponsesAreIgnored(t *testing.T) {
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	stranger, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan struct{})
	go func() {
		defer close(served)
		buf := make([]byte, 4096)
		for {
			n, from, err := c.ReadFrom(buf)
			if err != nil {
				return
			}
			q := new(dns.Msg)
			if q.Unpack(buf[:n]) != nil {
				continue
			}
			send := func(by net.PacketConn, change func(*dns.Msg)) {
				m := new(dns.Msg).SetReply(q)
				m.Answer = []dns.RR{record("www.example. 300 A 192.0.2.66")}
				change(m)
				b, _ := m.Pack()
				_, _ = by.WriteTo(b, from)
			}
			send(stranger, func(*dns.Msg) {})
			_, _ = c.WriteTo(nil, from)
			_, _ = c.WriteTo([]byte("hm"), from)
			_, _ = c.WriteTo(append(buf[:2:2], "not a message"...), from)
			send(c, func(m *dns.Msg) { m.Id++ })
			send(c, func(m *dns.Msg) { m.Response = false })
			send(c, func(m *dns.Msg) { m.Question[0].Name = "else.example." })
			send(c, func(m *dns.Msg) { m.Question[0].Qtype = dns.TypeAAAA })
			send(c, func(m *dns.Msg) { m.Question = nil })
			send(c, func(m *dns.Msg) { found(m, false) })
		}
	}()
	defer func() { c.Close(); stranger.Close(); <-served }()
	f := open(t, &upstream{addr: netip.MustParseAddrPort(c.LocalAddr().String())})
	q := question("www.example.", dns.TypeA)
	if m := message(t, q, f.Ask(q), time.Now()); len(m.Answer) != 2 {
		t.Errorf("answered by a stray message: %v", m)
	}
}

func TestStaleAnswerIsServedBeforeUpstreamTimeout(t *testing.T) {
	u := startUpstream(t, found)
	f := open(t, u)
	var later atomic.Int64
	f.now = func() time.Time { return time.Now().Add(time.Duration(later.Load())) }
	f.staleAfter = time.Millisecond
	q := question("www.example.", dns.TypeA)
	f.Ask(q)
	later.Store(int64(time.Hour))
	answering := make(chan struct{})
	u.setHandler(func(m *dns.Msg, tcp bool) { <-answering; found(m, tcp) })
	if r := f.Ask(q); !r.Stale || r.Answers != 2 {
		t.Errorf("while the upstream is slow: %+v", r)
	}
	if r := f.Known(q); r == nil || !r.Stale {
		t.Errorf("the next client had to wait again: %+v", r)
	}
	close(answering)
	for deadline := time.Now().Add(10 * time.Second); f.Known(q).Stale; <-time.After(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the upstream's late reply was not cached")
		}
	}
}
