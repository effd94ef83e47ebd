package dnsserver

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/forward"
	"github.com/musterhq/muster/internal/registry"
)

func TestUpstreamReplyIsRelayedWithClientFlags(t *testing.T) {
	f, err := forward.New([]netip.AddrPort{resolver(t)}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	snap := catalog.NewSnapshot(7)
	for _, name := range []string{"www", "many", "none"} {
		snap = snap.WithPolicy(registry.Service{NS: "default", Name: name, ExternalName: name + ".example"})
	}
	plain := func(*dns.Msg) {}
	secure := func(m *dns.Msg) { m.SetEdns0(1232, true) }
	for _, c := range []struct {
		name string
		how  opt
		tcp  bool
		// The string want has two parts. The first is the DO and CD bits of the upstream query, or
		// "known" if no upstream query is sent. The second is the reply's code, flags, record
		// counts and extended error.
		want string
	}{
		{"WWW.example.", edns(1232), false, "false false: NOERROR rd ra 1/0/1 3"},
		{"www.example.", plain, false, "known: NOERROR rd ra 1/0/0 0"},
		{"www.example.", secure, false, "true false: NOERROR rd ra ad 1/0/1 3"},
		{"www.example.", func(m *dns.Msg) { m.CheckingDisabled = true }, false, "false true: NOERROR rd ra cd 1/0/0 0"},
		{"www.example.", secure, false, "known: NOERROR rd ra 1/0/1 0"},
		{"none.example.", plain, false, "false false: NXDOMAIN rd ra 0/1/0 0"},
		{"many.example.", plain, true, "false false: NOERROR rd ra 40/0/0 0"},
		{"many.example.", plain, true, "known: NOERROR rd ra 40/0/0 0"},
		{"many.example.", edns(714), false, "known: NOERROR tc rd ra 0/0/1 0"},
		{"many.example.", edns(715), false, "known: NOERROR rd ra 40/0/1 0"},
		{"9.2.0.192.in-addr.arpa.", plain, false, "false false: NXDOMAIN rd ra 0/0/0 0"},
		{"8.0.0.10.in-addr.arpa.", plain, false, "false false: NXDOMAIN rd ra 0/0/0 0"},
		{"www.svc" + zone, secure, false, "true false: NOERROR aa rd ra 2/0/1 0"},
		{"www.svc" + zone, func(m *dns.Msg) { m.RecursionDesired = false }, false, "known: NOERROR aa ra 1/0/0 0"},
		{"unknown.svc" + zone, plain, false, "known: NXDOMAIN aa rd ra 0/1/0 0"},
		{"none.svc" + zone, plain, false, "false false: NXDOMAIN aa rd ra 1/1/0 0"},
		{"many.svc" + zone, plain, false, "false false: NOERROR aa tc rd ra 28/0/0 0"},
	} {
		r, query, got := newTestResponder(t, sourceOf(snap), c.tcp), packed(t, c.name, dns.TypeA, c.how, func(m *dns.Msg) { m.Id = 7 }), "known"
		r.forward = f
		out := bytes.Repeat([]byte{0xff}, maxTCP)
		reply := out[:r.serve(client, query, out)]
		if e := r.forwarded; e != nil {
			clear(query) // simulate the server's receive loop, which reuses query and out
			clear(out)
			upstream := *f.Ask(e.question)
			upstream.Authentic, upstream.Stale = true, true
			got, reply = fmt.Sprint(e.question.DNSSEC, e.question.Unchecked), e.reply(&upstream)
		}
		var m dns.Msg
		if err := m.Unpack(reply); err != nil || m.Id != 7 || m.Question[0].Name != c.name {
			t.Fatalf("%s: %v (%v)", c.name, &m, err)
		}
		_, flags, _ := strings.Cut(strings.TrimSuffix(m.MsgHdr.String(), ";"), "flags: qr")
		if got += fmt.Sprintf(": %s%s %d/%d/%d %d", dns.RcodeToString[m.Rcode], flags, len(m.Answer), len(m.Ns), len(m.Extra), edeOf(&m)); got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
		s := Server{udpCounters: []*counters{r.counters}}
		counted := s.Answered()
		r.ask(t, packed(t, c.name, dns.TypeA, c.how))
		if counted != 1 || r.counters.built.Load() > 1 && m.Authoritative {
			t.Errorf("%s: counted %d times; built %d times for two queries", c.name, counted, r.counters.built.Load())
		}
	}
}
