package sockets

import (
	"net"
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

	proc := string(must.Get(os.ReadFile("/proc/net/tcp"))) + string(must.Get(os.ReadFile("/proc/net/tcp6")))
	for source, all := range map[string][]Socket{"sock_diag": must.Get(Listeners()), "/proc": parseListeners(proc)} {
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
			got := must.Get(Connections(local.Port()))
			got = slices.DeleteFunc(got, func(s Socket) bool { return s.Addr != local })
			if len(got) != want {
				t.Errorf("%s, %s: got %v, want %d connections", addr, when, got, want)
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
