package fleet

import (
	"crypto/tls"
	"crypto/x509"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
)

func TestWireHostsOfOneMemberSpreadOverTheOthers(t *testing.T) {
	orders := map[string]int{}
	for host := range 600 {
		r := newWireRing(&wireHost{hostState: &hostState{spec: hostSpec{Host: host}}, members: []string{"a", "b", "c"}})
		orders[r.address(0)+r.address(1)+r.address(2)]++
	}
	for _, order := range []string{"abc", "acb", "bac", "bca", "cab", "cba"} {
		if orders[order] != 100 {
			t.Errorf("%d hosts have the order %s, want 100", orders[order], order)
		}
	}
}

func TestWireHostOfSlowMembersDialsEachOnce(t *testing.T) {
	h := &wireHost{hostState: new(hostState), tls: &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "127.0.0.1", NextProtos: []string{"h2"}}}
	var handshakes atomic.Int64
	var slow sync.RWMutex // held while the members answer no handshake
	for range 3 {
		member := httptest.NewUnstartedServer(nil)
		member.EnableHTTP2 = true
		member.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			handshakes.Add(1)
			slow.RLock()
			defer slow.RUnlock()
			return nil, nil //nolint:nilnil // nil keeps the configuration
		}}
		member.StartTLS()
		defer member.Close()
		h.tls.RootCAs.AddCert(member.Certificate())
		h.members = append(h.members, member.Listener.Addr().String())
	}
	r := newWireRing(h)
	defer r.close()
	r.beginDial(t.Context(), 0)
	r.collect(<-r.results)

	slow.Lock()
	for range 2 {
		r.demote(r.conns[0])
		if err := r.connect(t.Context()); err != nil || r.hasMoved() {
			t.Errorf("connect chose member %d (error %v), want the old connection", r.current, err)
		}
	}
	slow.Unlock()
	for len(r.dials) > 0 {
		r.collect(<-r.results)
	}
	for place, c := range r.conns {
		if !c.isOpen() {
			t.Errorf("there is no connection to member %d", place)
		}
	}
	if n := handshakes.Load(); n != 3 {
		t.Errorf("the host began %d handshakes, want 3", n)
	}
}
