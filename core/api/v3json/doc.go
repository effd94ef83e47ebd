// Package v3json serves etcd's v3 API as JSON over HTTP, for curl and for languages without gRPC: POST /v3/kv/put and
// the rest of etcd's paths, with etcd's bodies and errors.
//
// # Main types
//
//   - [Gateway] is an http.Handler over a gRPC connection to the same member. [New] takes a [Config];
//     [Gateway.Register] mounts it on the client port, under /v3/ and etcd's older prefixes.
//   - [Service] adds the routes of a service outside etcd's core: lock and election.
//
// # Data flow
//
// The routes are etcd's generated code on grpc-gateway. A request becomes a gRPC message and goes through the
// in-process connection with its caller's identity, so the same code authorizes JSON and gRPC. A stream (watch,
// keep-alive, snapshot, observe) answers with one JSON object per line. Browsers can open a stream as a WebSocket
// (socket.go), where each line is a message. A WebSocket that opens a unary call gets its answer; etcd sends none.
//
// # Text
//
// Protobuf's JSON encodes bytes as base64, including keys and values. With the header "Muster-Bytes: text" they are
// text in both directions. The gateway then refuses, by name, fields that aren't UTF-8 and unknown fields, which etcd
// ignores.
//
// # Concurrency
//
// A Gateway serves any number of requests. It connects on the first one, so it costs nothing while unused. Each
// WebSocket has a reading goroutine; [Gateway.Wait] waits for them.
//
// # Refused
//
//   - RangeStream, which has no route in etcd either.
//   - Tokens in cookies, which etcd accepts on a WebSocket. A browser sends cookies whichever site makes the request.
package v3json
