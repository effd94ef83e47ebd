// Package client speaks version 2 of etcd's HTTP API as a command line needs it: keys and directories, watches, members,
// users and roles. etcd's own client for it is no longer kept, and would bring a second one into the binary.
//
// # Main types
//
// A Client sends each request to one member at a time, beginning with the one that answered last. Response and Node are what
// /v2/keys answers; Error is its refusal, with etcd's code. Unavailable is what came of a request that no member took.
//
// # Guarantees
//
// A request that must not be done twice is not sent to a second member once the first may have it. Debug output is a curl line
// for every request, passwords left out.
//
// # Concurrency
//
// A Client serves one goroutine at a time.
package client
