// Package v3json, which may change in any release, serves etcd's v3 API as JSON over HTTP, for curl
// and for languages without gRPC. It provides POST /v3/kv/put and etcd's other paths, with etcd's
// bodies and errors.
//
// # Main types
//
//   - [Gateway] is an http.Handler over a gRPC connection to the same member. [New] takes a
//     [Config]; [Gateway.Register] mounts it under /v3/ and etcd's older prefixes.
//   - [Service] adds the routes of another service, such as lock or election.
//
// # Data flow
//
// The routes are etcd's generated grpc-gateway code. A request becomes a gRPC call on the
// in-process connection with its caller's identity, so the same code authorizes JSON and gRPC. A
// stream (watch, keep-alive, snapshot, observe) responds with one JSON object per line. Browsers
// can open a stream as a WebSocket (socket.go), where each line is a message. Unlike in etcd, a
// unary call over a WebSocket gets a response.
//
// A large reply stays in protobuf, and is converted piece by piece as the client reads it
// (large.go, pieces.go). The bytes are the same as if it were converted at once.
//
// # Text
//
// Protobuf's JSON encodes bytes as base64, including keys and values. With the header
// "Muster-Bytes: text" they are text in both directions. The gateway then rejects fields that are
// not UTF-8, and unknown fields, which etcd ignores.
//
// # Concurrency
//
// A Gateway is safe for concurrent use. It connects on the first request, so it costs nothing while
// unused. Each WebSocket has a reading goroutine; [Gateway.Wait] waits for them.
//
// # Not supported
//
//   - RangeStream, which has no route in etcd either.
//   - Tokens in cookies, which etcd accepts on a WebSocket. A browser sends cookies regardless of
//     which site makes the request.
package v3json
