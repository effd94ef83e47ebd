// Package dnsload sends DNS queries over UDP as fast as a server answers them, and reports the
// rate, latencies, response codes and losses.
//
// It is designed to use much less CPU than the server: queries are packed once, sockets send and
// receive in batches, and only the header of a reply is parsed. Each connection keeps a fixed
// window of queries in flight (a closed loop), so the generator does not cause losses by flooding
// the server.
//
// Run is safe for concurrent use, and its goroutines exit before it returns.
package dnsload
