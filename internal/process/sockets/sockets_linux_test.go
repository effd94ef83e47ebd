package sockets

import (
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

func listenOn(t *testing.T, addr string) *net.TCPListener {
	t.Helper()
	l, err := net.Listen("tcp", addr)
	if _, unreadable := Listeners(); err != nil || unreadable != nil {
		prereq.Missing(t, "no sock_diag or IPv6", "use a kernel that has both")
	}
	t.Cleanup(func() { _ = l.Close() })
	return l.(*net.TCPListener)
}

func TestListenersAreFoundWithTheirProcess(t *testing.T) {
	var want []string
	for range 100 { // more than fit in one reply
		want = append(want, listenOn(t, "127.0.0.1:0").Addr().String(), listenOn(t, "[::1]:0").Addr().String())
	}
	slices.Sort(want)

	proc := must.Get(readProc("self", listening, 0))
	for source, all := range map[string][]Socket{"sock_diag": must.Get(Listeners()), "/proc": proc} {
		var got []string
		for _, s := range must.Get(HeldBy(os.Getpid(), all)) {
			got = append(got, s.Addr.String())
		}
		slices.Sort(got)
		if got = slices.Compact(got); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", source, got, want)
		}
	}
}

func TestAConnectionCountsUntilTheServerClosesIt(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0"} {
		l := listenOn(t, addr)
		local := l.Addr().(*net.TCPAddr).AddrPort()
		expect := func(when string, want int) {
			for source, got := range map[string][]Socket{
				"sock_diag": must.Get(Connections(local.Port())),
				"/proc":     must.Get(readProc("self", connected, local.Port())),
			} {
				got = slices.DeleteFunc(got, func(s Socket) bool { return s.Addr != local })
				if len(got) != want {
					t.Errorf("%s, %s, %s: got %v, want %d connections", source, addr, when, got, want)
				}
			}
		}

		expect("at first", 0)
		client := must.Get(net.Dial("tcp", local.String()))
		server := must.Get(l.Accept())
		expect("connected", 1)
		_ = client.Close()
		expect("closed by the client", 1)
		_ = server.Close()
		expect("closed by both", 0)
	}
}

func TestATableWithoutNetlinkFindsTheSameListeners(t *testing.T) {
	kernel, proc := must.Get(Open()), &Table{fd: -1}
	defer kernel.Close()

	var ports []uint16
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0", ":0"} {
		ports = append(ports, listenOn(t, addr).Addr().(*net.TCPAddr).AddrPort().Port())
	}
	for _, port := range ports {
		for _, ip := range []string{"127.0.0.1", "127.0.0.99", "::1"} {
			addr := netip.AddrPortFrom(netip.MustParseAddr(ip), port)
			if got, want := must.Get(proc.HasListener(addr)), must.Get(kernel.HasListener(addr)); got != want {
				t.Errorf("%v: got %t, want %t", addr, got, want)
			}
		}
	}
}
