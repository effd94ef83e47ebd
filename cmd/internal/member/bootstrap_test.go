package member

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// resolverOf returns a resolver backed by a test DNS server with the given records.
func resolverOf(t *testing.T, records ...string) *net.Resolver {
	t.Helper()
	var known []dns.RR
	for _, r := range records {
		rr, err := dns.NewRR(r)
		if err != nil {
			t.Fatal(err)
		}
		known = append(known, rr)
	}
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	up, down := make(chan struct{}), make(chan struct{})
	srv := &dns.Server{PacketConn: conn, NotifyStartedFunc: func() { close(up) }, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		for _, rr := range known {
			if rr.Header().Rrtype == q.Question[0].Qtype && strings.EqualFold(rr.Header().Name, q.Question[0].Name) {
				m.Answer = append(m.Answer, rr)
			}
		}
		if len(m.Answer) == 0 {
			m.Rcode = dns.RcodeNameError
		}
		_ = w.WriteMsg(m)
	})}
	go func() { _ = srv.ActivateAndServe(); close(down) }()
	<-up
	t.Cleanup(func() { _ = srv.Shutdown(); <-down })
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", conn.LocalAddr().String())
	}}
}

func TestSRVDiscoveryUsesURLsFromRecords(t *testing.T) {
	slot.Parallel(t)
	resolver := resolverOf(t,
		"_etcd-server._tcp.example.test. 60 IN SRV 0 0 2380 a.example.test.", "a.example.test. 60 IN A 192.0.2.1",
		"_etcd-server._tcp.example.test. 60 IN SRV 0 0 2380 b.example.test.", "b.example.test. 60 IN A 192.0.2.2",
		"_etcd-server-ssl-x._tcp.example.test. 60 IN SRV 0 0 2380 a.example.test.")
	for _, c := range []struct {
		domain, suffix, at, own string
		members                 int
		err                     string
	}{
		{domain: "example.test", at: "http://192.0.2.1:2380", own: "m=http://a.example.test:2380", members: 2},
		{domain: "example.test", at: "http://b.example.test:2380", own: "m=http://b.example.test:2380", members: 2},
		{domain: "example.test", suffix: "x", at: "https://192.0.2.1:2380", own: "m=https://a.example.test:2380", members: 1},
		{domain: "example.test", at: "http://192.0.2.3:2380", err: "none of"},
		{domain: "none.test", at: "http://192.0.2.1:2380", err: "no SRV records for _etcd-server._tcp"},
	} {
		cfg := server.Default()
		cfg.Name, cfg.Logger = "m", slog.New(slog.DiscardHandler)
		cfg.InitialAdvertisePeerURLs = []string{c.at}
		cfg.Founders.SRV, cfg.Founders.SRVName = c.domain, c.suffix
		err := FindInitialCluster(t.Context(), &cfg, resolver)
		if c.err != "" {
			if err == nil || !strings.Contains(err.Error(), c.err) {
				t.Errorf("%+v: %v", c, err)
			}
			continue
		}
		members := strings.Split(cfg.InitialCluster, ",")
		if err != nil || len(members) != c.members || !slices.Contains(members, c.own) {
			t.Errorf("%+v: %q, %v", c, members, err)
		}
		if err := cfg.Validate(); err != nil {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
