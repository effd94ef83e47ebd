package probe

import (
	"net"
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestApplicationDoesNotSeeTCPChecks(t *testing.T) {
	const checks = 20
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for range checks {
		check := registry.Check{Kind: registry.CheckTCP, Target: l.Addr().String()}
		if r := new(Prober).Probe(t.Context(), check); r.Status != registry.StatusPassing {
			t.Fatal(r.Output)
		}
	}

	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	// The kernel completes a handshake if the process stalls for 200 ms, so a few checks may show.
	for range checks / 2 {
		conn, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.Close()
		if conn.RemoteAddr().String() == client.LocalAddr().String() {
			return
		}
	}
	t.Error("the application has accepted the connections of the checks")
}
