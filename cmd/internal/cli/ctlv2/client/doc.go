// Package client implements the parts of etcd's v2 HTTP API that the command line needs: keys,
// directories, watches, members, users and roles. etcd's own v2 client is unmaintained and would
// add a second client library to the binary.
//
// # Main types
//
// A [Client] sends each request to one member at a time, starting with the member that responded
// last. [Response] and [Node] are the responses of /v2/keys, and [Error] is its error response.
// [Unavailable] reports that a request failed on every member.
//
// # Guarantees
//
// A request that is not idempotent is never sent to a second member if the first may have received
// it. Debug output shows each request as a curl command, without passwords.
//
// # Concurrency
//
// A Client is not safe for concurrent use.
package client
