package etcdproxy

import (
	"net"
	"testing"
)

func TestOnlyAClientOnThisHostIsToldItsNode(t *testing.T) {
	tcp := func(ip string) net.Addr { return &net.TCPAddr{IP: net.ParseIP(ip)} }
	unix := &net.UnixAddr{Net: "unix"}
	for _, c := range []struct {
		client, server net.Addr
		want           bool
	}{
		{tcp("127.0.0.1"), tcp("127.0.0.2"), true},
		{tcp("::1"), tcp("::1"), true},
		{tcp("10.0.0.1"), tcp("10.0.0.1"), true},
		{unix, unix, true},
		{tcp("10.0.0.2"), tcp("10.0.0.1"), false},
	} {
		if got := isSameHost(c.client, c.server); got != c.want {
			t.Errorf("%v to %v: got %v", c.client, c.server, got)
		}
	}
}
