package freeport

import (
	"net"
	"net/netip"
	"testing"
)

const loopback = "127.0.0.1"

func TestPortIsReservedUntilReleased(t *testing.T) {
	addr, release, err := Reserve(loopback)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	port := int(netip.MustParseAddrPort(addr).Port())
	if _, _, err := reservePort(loopback, port); err == nil {
		t.Fatal("reserved the same port twice")
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatalf("cannot listen on a reserved port: %v", err)
	}
	release()
	if _, _, err := reservePort(loopback, port); err == nil {
		t.Fatal("reserved a port that is in use")
	}
	l.Close()
	if _, release, err = reservePort(loopback, port); err != nil {
		t.Fatalf("cannot reserve a released port: %v", err)
	}
	release()
}
