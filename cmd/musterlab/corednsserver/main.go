// Command corednsserver is CoreDNS with the plugins that Muster's DNS benchmarks and tests use:
// file, cache, forward and etcd.
package main

import (
	"github.com/coredns/coredns/core/dnsserver"
	"github.com/coredns/coredns/coremain"

	_ "github.com/coredns/coredns/plugin/bind"
	_ "github.com/coredns/coredns/plugin/cache"
	_ "github.com/coredns/coredns/plugin/errors"
	_ "github.com/coredns/coredns/plugin/etcd"
	_ "github.com/coredns/coredns/plugin/file"
	_ "github.com/coredns/coredns/plugin/forward"
)

func main() {
	// Queries pass through the plugins in this order.
	dnsserver.Directives = []string{"bind", "errors", "cache", "file", "etcd", "forward"}
	coremain.Run()
}
