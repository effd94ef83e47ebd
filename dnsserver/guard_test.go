package dnsserver

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
)

// untrusted is a client outside the trusted networks.
var untrusted = netip.MustParseAddr("203.0.113.7")

// askFrom is like ask, but takes the client's address.
func (r *responder) askFrom(t testing.TB, from netip.Addr, msg []byte) *dns.Msg {
	t.Helper()
	out := make([]byte, len(r.pack))
	n := r.serve(from, msg, out)
	if n == 0 {
		return nil
	}
	var m dns.Msg
	if err := m.Unpack(out[:n]); err != nil {
		t.Fatal(err)
	}
	return &m
}

func cookie(hex string) opt {
	return func(m *dns.Msg) {
		if m.IsEdns0() == nil {
			m.SetEdns0(1232, false)
		}
		m.IsEdns0().Option = append(m.IsEdns0().Option, &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: hex})
	}
}

func cookieOf(m *dns.Msg) string {
	if o := m.IsEdns0(); o != nil {
		for _, e := range o.Option {
			if c, ok := e.(*dns.EDNS0_COOKIE); ok {
				return c.Cookie
			}
		}
	}
	return ""
}

func TestCookiesMatchRFC9018(t *testing.T) {
	for _, c := range []struct{ secret, client, cookie string }{
		{"e5e973e5a6b2a43f48e7dc849e37bfcf", "198.51.100.100", "2464c4abcf10c957010000005cf79f111f8130c3eee29480"},
		{"dd3bdf9344b678b185a6f5cb60fca715", "2001:db8:220:1:59de:d0f4:8769:82b8", "22681ab97d52c298010000005cf7c57926556bd0934c72f8"},
	} {
		secret, _ := hex.DecodeString(c.secret)
		want, _ := hex.DecodeString(c.cookie)
		jar := cookies{binary.LittleEndian.Uint64(secret), binary.LittleEndian.Uint64(secret[8:])}
		made := time.Unix(int64(binary.BigEndian.Uint32(want[12:])), 0)
		ip := netip.MustParseAddr(c.client)
		q := query{cookie: want[:8]}
		if jar.renew(&q, ip, made) || hex.EncodeToString(q.replyCookie[:]) != c.cookie {
			t.Errorf("%s got %x, want %s", c.client, q.replyCookie, c.cookie)
		}
		q = query{cookie: want}
		for _, at := range []struct {
			age         time.Duration
			known, same bool
		}{
			{0, true, true},
			{30 * time.Minute, true, true},
			{31 * time.Minute, true, false},
			{59 * time.Minute, true, false},
			{time.Hour, false, false},
			{-4 * time.Minute, true, true},
			{-5 * time.Minute, false, false},
		} {
			known := jar.renew(&q, ip, made.Add(at.age))
			if same := [24]byte(want) == q.replyCookie; known != at.known || same != at.same {
				t.Errorf("%s after %v: known=%v same=%v", c.client, at.age, known, same)
			}
		}
		if jar.renew(&q, untrusted, made) {
			t.Error("another client's cookie was accepted")
		}
	}
}

func TestRateLimitExemptsTCPAndValidCookies(t *testing.T) {
	src := sourceOf(catalog.NewSnapshot(7, makeInstances("web", 3, false)...))
	r := newTestResponder(t, src, false)
	full, cut, none := 0, 0, 0
	ask := func(from netip.Addr, opts ...opt) {
		switch m := r.askFrom(t, from, packed(t, web, dns.TypeA, opts...)); {
		case m == nil:
			none++
		case m.Truncated && len(m.Answer) == 0:
			cut++
		default:
			full++
		}
	}
	for range 400 {
		ask(untrusted)
	}
	if full < 200 || full > 202 || cut == 0 || none == 0 || cut-none > 1 || none-cut > 1 {
		t.Errorf("of 400 queries %d were answered, %d sent to TCP, %d dropped", full, cut, none)
	}
	if n := r.counters.limited.Load(); n != uint64(cut+none) {
		t.Errorf("%d counted as limited, want %d", n, cut+none)
	}
	full = 0
	ask(netip.MustParseAddr("203.0.113.200"))
	if full != 0 {
		t.Error("a client in the same /24 has a separate rate limit")
	}
	ask(netip.MustParseAddr("203.0.114.1"))
	for range 400 {
		ask(client)
	}
	if full != 401 {
		t.Errorf("%d of 401 queries from another network and a trusted one were answered", full)
	}

	var given string
	for given == "" { // Repeat the query, because every second query over the limit is dropped.
		if m := r.askFrom(t, untrusted, packed(t, web, dns.TypeA, cookie("0102030405060708"))); m != nil {
			given = cookieOf(m)
			if len(m.Answer) > 0 {
				t.Error("any cookie lifts the limit")
			}
		}
	}
	if m := r.askFrom(t, untrusted, packed(t, web, dns.TypeA, cookie(given))); m == nil || len(m.Answer) != 3 {
		t.Errorf("a client with the valid cookie %s got no answer: %v", given, m)
	}
	tcp := newTestResponder(t, src, true)
	tcp.guard, tcp.now = r.guard, r.now
	if m := tcp.askFrom(t, untrusted, packed(t, web, dns.TypeA)); m == nil || len(m.Answer) != 3 {
		t.Errorf("over TCP: %v", m)
	}
	r.now = r.now.Add(time.Second)
	full = 0
	ask(untrusted)
	if full != 1 {
		t.Error("the limit doesn't end")
	}
}

func TestCookieWithoutQuestionIsAnswered(t *testing.T) {
	r := newTestResponder(t, sourceOf(catalog.NewSnapshot(7)), false)
	m := r.ask(t, packed(t, web, dns.TypeA, cookie("0102030405060708"), func(m *dns.Msg) { m.Question = nil }))
	if m.Rcode != dns.RcodeSuccess || len(cookieOf(m)) != 48 {
		t.Errorf("got %v", m)
	}
	if m := r.ask(t, packed(t, web, dns.TypeA, cookie("010203"))); m.Rcode != dns.RcodeFormatError {
		t.Errorf("truncated cookie: %v", m)
	}
}

func TestSharedAddressSpaceIsTrusted(t *testing.T) {
	g := newGuard(&Config{Networks: defaultNetworks}, rand.New(rand.NewPCG(1, 2)))
	for ip, own := range map[string]bool{"100.64.0.1": true, "100.127.255.254": true, "100.63.255.255": false, "100.128.0.1": false} {
		if g.isTrusted(netip.MustParseAddr(ip)) != own {
			t.Errorf("%s is trusted: %v", ip, !own)
		}
	}
}

func TestLargePublicNetworksAreRejected(t *testing.T) {
	for network, ok := range map[string]bool{
		"0.0.0.0/0": false, "::/0": false, "128.0.0.0/1": false, "2000::/3": false, "10.0.0.0/7": false, "2002::/15": false, "44.0.0.0/8": true, "2002::/16": true,
		"203.0.113.0/24": true, "10.0.0.0/8": true, "fc00::/7": true, "2001:db8::/32": true,
	} {
		cfg := Config{Source: sourceOf(nil), Networks: []netip.Prefix{netip.MustParsePrefix(network)}}
		if err := cfg.Validate(); errors.Is(err, ErrConfig) == ok {
			t.Errorf("%s: %v", network, err)
		}
	}
}

func TestIPv6NetworkSharesRateLimitWithBoundedBurst(t *testing.T) {
	l, off, now := newLimiter(2), newLimiter(-1), time.Now()
	for _, at := range []time.Time{now, now.Add(time.Hour)} {
		for i, ip := range []string{"2001:db8::1", "2001:db8:0:ff::1", "2001:db8::2", "2001:db8:0:80::1"} {
			if over := l.limitExceeded(netip.MustParseAddr(ip), at); over != (i == 3) || off.limitExceeded(untrusted, at) {
				t.Errorf("query %d is over the limit: %t", i, over)
			}
		}
	}
	// Try two other networks, because one might share the limited network's counter by chance.
	if l.limitExceeded(netip.MustParseAddr("2001:db8:0:100::1"), now) && l.limitExceeded(netip.MustParseAddr("2001:db8:0:200::1"), now) {
		t.Error("other networks share the rate")
	}
}
