// Package h2load makes gRPC calls at a small fraction of the cost of serving them, so that a server
// can be measured from the same machine.
//
// grpc-go's client uses about as much CPU time per call as a fast server, so it would be the
// bottleneck. This package is cheaper for these reasons:
//
//   - A connection's state (session) is a pure state machine, with no goroutines, locks or per-call
//     allocations.
//   - The first call adds its header fields to the server's HPACK table, so every later HEADERS
//     frame is the same few bytes.
//   - One goroutine per connection processes all received bytes and responds with one write, which
//     batches the next calls.
//   - Replies are parsed only if there is a Receive function, and known header blocks are not
//     decoded again.
//
// Run executes the load that a Config describes and returns a Report. A Client makes single calls,
// for setup and cleanup.
//
// Loads are closed-loop: each of Config.Clients has one call in flight. With a rate, latency is
// measured from the time at which a call was due, which avoids coordinated omission.
//
// Run is safe for concurrent use, and its goroutines exit before it returns. A Client is not safe
// for concurrent use.
//
// Compressed messages and servers with a header table smaller than the HTTP/2 default are not
// supported.
package h2load
