package answer

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

func TestPackDropsGlueSetsBeforeTruncating(t *testing.T) {
	z := testZone(t)
	snap, err := parseSnapshot(77, `
inst default/web/a 10.0.0.1:80/http [2001:db8::1]:81/http
inst default/web/b 10.0.0.2:80/http [2001:db8::2]:80/http
inst default/web/c db.example:80/http
policy default/lost external=gone.svc.muster.internal
policy default/mail external=mx.example`)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name   string
		rrtype uint16
		pick   []int32
		glue   string
	}{
		{"_http._tcp.web.svc", dns.TypeSRV, []int32{3, 1, 0, 2}, "aabb"},
		{"web.svc", dns.TypeSRV, []int32{1}, "bb"},
		{"lost.svc", dns.TypeA, nil, ""},
		{"mail.svc", dns.TypeA, nil, ""},
	} {
		q := Question{Name: absolute(z, c.name), Type: c.rrtype}
		a := z.Build(snap, q)
		want := slices.Clone(a.Chain)
		for _, i := range c.pick {
			want = append(want, a.Records[i])
		}
		want = append(want, a.Authority...)
		for limit := HeaderSize + len(q.Name) + 5; limit <= 512; limit++ {
			var m dns.Msg
			buf := slices.Repeat([]byte{0xff}, 600)
			p, err := a.Pack(buf, q, c.pick, limit)
			if err != nil || m.Unpack(buf[:p.Len]) != nil {
				t.Fatalf("%s in %d bytes: %x (%v)", c.name, limit, buf[:p.Len], err)
			}
			got, glue := slices.Concat(m.Answer, m.Ns), ""
			for _, rr := range m.Extra {
				glue += rr.Header().Name[:1]
			}
			switch m.Compress = true; {
			case p.Len > limit, p.Len != m.Len(), m.Question[0] != dns.Question{Name: q.Name, Qtype: q.Type, Qclass: dns.ClassINET},
				m.MsgHdr != dns.MsgHdr{Response: true, Authoritative: true, Truncated: p.Truncated, Rcode: a.Rcode},
				fmt.Sprint(got) != fmt.Sprint(want[:len(got)]), p.Truncated != (len(got) < len(want)),
				!strings.HasPrefix(c.glue, glue), len(glue)%2 != 0, p.Truncated && glue != "", limit == 512 && (p.Truncated || glue != c.glue),
				len(m.Ns) > 0 && binary.BigEndian.Uint32(buf[p.Serial:]) != 77:
				t.Fatalf("%s in %d bytes: %+v\n%v", c.name, limit, p, &m)
			}
		}
	}
}

func TestLongMetadataIsSplitOrLeftOut(t *testing.T) {
	meta := map[string]string{}
	for i, size := range []int{256, 255, 255, 255, 255, 255, 20, 19, 2} {
		meta[fmt.Sprint(i)] = strings.Repeat("x", size-2)
	}
	keys := ""
	for _, pair := range sdText("a.", 5, meta).Txt {
		keys += pair[:1]
	}
	if keys != "123457" {
		t.Errorf("DNS-SD gets the pairs %s", keys)
	}
	if parts := metadata("a.", 5, meta)[0].(*dns.TXT).Txt; len(parts) != 2 || parts[1] != "x" {
		t.Errorf("256 bytes are split into %q", parts)
	}
}

func TestByDefaultOnlyTCPListsAreUnsampled(t *testing.T) {
	z, err := NewZone(Config{Addrs: []netip.Addr{netip.MustParseAddr("::ffff:192.0.2.53")}})
	if err != nil {
		t.Fatal(err)
	}
	snap, _ := parseSnapshot(1, "inst default/web/a 10.0.0.1:80/http")
	for q, most := range map[Question]int{{Type: dns.TypeA, Whole: true}: 16, {Type: dns.TypeSRV}: 64, {Type: dns.TypeSRV, Whole: true}: 0} {
		q.Name = absolute(z, "web.svc")
		if a := z.Build(snap, q); a.Max != most || a.Ordered != (most == 0) {
			t.Errorf("%+v: at most %d, ordered %t", q, a.Max, a.Ordered)
		}
	}
	if a := z.Build(snap, Question{Name: z.nsName, Type: dns.TypeA}); len(a.Records) != 1 {
		t.Errorf("the server's address: %s", render(a))
	}
}
