package docker

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"

	"github.com/musterhq/muster/registrar"
)

func addrsOf(list string) (addrs []netip.Addr) {
	for text := range strings.FieldsSeq(list) {
		addrs = append(addrs, netip.MustParseAddr(text))
	}
	return addrs
}

func TestABindingIsRegisteredInItsAddressFamily(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ host, bindings, want string }{
		{"10.0.0.1", "::=6 0.0.0.0=4", " 4"},
		{"fd00::1", "0.0.0.0=4 ::=6", " 6"},
		{"", "::=6 0.0.0.0=4", " 4"},
		{"", "::=6", " 6"},
		{"fd00::1", "=1", " 1"},
		{"10.0.0.1 fd00::1", "127.0.0.1=1 ::=6", "fd00::1 6"},
		{"fd00::1 10.0.0.1", "0.0.0.0=4", "10.0.0.1 4"},
		{"10.0.0.1 fd00::1", "::=6 10.0.0.9=9", "10.0.0.9 9"},
		{"10.0.0.1", "::=6 127.0.0.1=1", "127.0.0.1 1"},
		{"10.0.0.1", "::=6", "published only on ::"},
		{"fd00::1", "0.0.0.0=4", "published only on 0.0.0.0"},
	} {
		var bindings []network.PortBinding
		for text := range strings.FieldsSeq(c.bindings) {
			addr, port, _ := strings.Cut(text, "=")
			ip, _ := netip.ParseAddr(addr)
			bindings = append(bindings, network.PortBinding{HostIP: ip, HostPort: port})
		}
		addr, p, err := locatePublished(registrar.Port{Number: 80, Proto: "tcp"}, bindings, addrsOf(c.host))
		if got := fmt.Sprint(addr, " ", p.Number); err == nil && got != c.want || err != nil && !strings.Contains(err.Error(), "tcp is "+c.want) {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
}

func TestTheOtherFamilyComesFromTheSameInterface(t *testing.T) {
	t.Parallel()
	interfaces := [][]netip.Addr{addrsOf("127.0.0.1 10.9.9.9 ::1"), addrsOf("172.17.0.1 fe80::2"), addrsOf("fe80::1 fd00::2 fd00::1 10.0.0.1")}
	for host, want := range map[string]string{
		"127.0.0.1": "[::1]", "10.0.0.1": "[fd00::1]", "fd00::2": "[10.0.0.1]", "172.17.0.1": "[]", "10.9.9.9": "[]", "192.0.2.1": "[]",
	} {
		if got := fmt.Sprint(withOtherFamily(netip.MustParseAddr(host), interfaces)[1:]); got != want {
			t.Errorf("%s: got %s, want %s", host, got, want)
		}
	}
}
