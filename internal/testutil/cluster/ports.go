package cluster

import (
	"testing"

	"github.com/musterhq/muster/internal/base/freeport"
)

// Loopback is the default host of test servers.
const Loopback = "127.0.0.1"

// FreeAddr returns a loopback host:port that is free for TCP and UDP and reserves it until the
// test ends.
func FreeAddr(tb testing.TB) string {
	tb.Helper()
	return FreeAddrOn(tb, Loopback)
}

// FreeAddrOn is like FreeAddr for another local IP address.
func FreeAddrOn(tb testing.TB, host string) string {
	tb.Helper()
	addr, release, err := freeport.Reserve(host)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(release)
	return addr
}
