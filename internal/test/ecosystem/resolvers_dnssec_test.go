package ecosystem

import (
	"crypto"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/testutil/slot"
)

// startSignedRoot serves a signed root zone without top-level domains, so that, like the real one,
// it proves that "internal" does not exist. It returns the port and the key.
func startSignedRoot(t *testing.T) (string, *dns.DNSKEY) {
	t.Helper()
	hdr := func(rrtype uint16) dns.RR_Header {
		return dns.RR_Header{Name: ".", Rrtype: rrtype, Class: dns.ClassINET, Ttl: 3600}
	}
	key := &dns.DNSKEY{Hdr: hdr(dns.TypeDNSKEY), Flags: 257, Protocol: 3, Algorithm: dns.ECDSAP256SHA256}
	private, err := key.Generate(256)
	if err != nil {
		t.Fatal(err)
	}
	types := []uint16{dns.TypeNS, dns.TypeSOA, dns.TypeRRSIG, dns.TypeNSEC, dns.TypeDNSKEY}
	signed := map[uint16][]dns.RR{}
	for _, rr := range []dns.RR{
		key,
		&dns.NS{Hdr: hdr(dns.TypeNS), Ns: "."},
		&dns.SOA{Hdr: hdr(dns.TypeSOA), Ns: ".", Mbox: ".", Minttl: 3600},
		&dns.NSEC{Hdr: hdr(dns.TypeNSEC), NextDomain: ".", TypeBitMap: types},
	} {
		now := uint32(time.Now().Unix())
		sig := &dns.RRSIG{Hdr: hdr(dns.TypeRRSIG), Algorithm: key.Algorithm, KeyTag: key.KeyTag(), SignerName: "."}
		sig.Inception, sig.Expiration = now-3600, now+86400
		if err := sig.Sign(private.(crypto.Signer), []dns.RR{rr}); err != nil {
			t.Fatal(err)
		}
		signed[rr.Header().Rrtype] = []dns.RR{rr, sig}
	}

	port := freePort(t)
	conn, err := net.ListenPacket("udp", "127.0.0.1:"+port)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	reply := func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q).SetEdns0(1232, true)
		m.RecursionAvailable = true
		if q.Question[0].Name == "." {
			m.Answer = signed[q.Question[0].Qtype]
		} else {
			m.Rcode = dns.RcodeNameError
		}
		if m.Answer == nil {
			m.Ns = slices.Concat(signed[dns.TypeSOA], signed[dns.TypeNSEC])
		}
		_ = w.WriteMsg(m) // the resolver retries
	}
	go func() { _ = dns.ActivateAndServe(nil, conn, dns.HandlerFunc(reply)) }()
	return port, key
}

// A validating resolver may use a cached proof that "internal" does not exist to deny all names
// below it (RFC 8020 and RFC 8198).
func TestValidatingResolversAnswerAfterOtherLookups(t *testing.T) {
	slot.Parallel(t)
	_, port := startRegistry(t)
	root, key := startSignedRoot(t)
	ds := key.ToDS(dns.SHA256)
	for _, c := range []struct {
		resolver
		options, rest string
	}{
		{unbound, "", fmt.Sprintf("server:\n trust-anchor: \". DNSKEY 257 3 13 %s\"\n"+
			"forward-zone:\n name: .\n forward-addr: 127.0.0.1@%s\n", key.PublicKey, root)},
		{
			bind, fmt.Sprintf("dnssec-validation yes; forward only; forwarders { 127.0.0.1 port %s; };\n", root),
			fmt.Sprintf("trust-anchors { . static-key 257 3 13 %q; };\n", key.PublicKey),
		},
		{dnsmasq, "", fmt.Sprintf("dnssec\ntrust-anchor=.,%d,13,2,%s\nserver=127.0.0.1#%s\n",
			ds.KeyTag, ds.Digest, root)},
	} {
		t.Run(c.name, func(t *testing.T) {
			at := c.run(t, port, func(s string) string {
				return strings.Replace(s, "options {\n", "options {\n"+c.options, 1) + c.rest
			})
			// The order matters: a resolver does not cache a denial that it derives from another.
			for _, qtype := range []uint16{dns.TypeA, dns.TypeDS} {
				for _, name := range []string{"internal.", "host.docker.internal."} {
					if m := lookup(t, at, name, qtype); m.Rcode != dns.RcodeNameError {
						t.Errorf("query for %s: %v", name, m)
					}
				}
			}
			q := new(dns.Msg).SetQuestion("example.", dns.TypeA).SetEdns0(1232, true)
			waitUntil(t, startTimeout, c.name+" validates", func() bool {
				m, err := dns.Exchange(q, at)
				return err == nil && m.AuthenticatedData
			})
			checkLookups(t, at)
		})
	}
}
