// Package tcpproxy is the TCP proxy behind `muster gateway start` and the agent's --gateway-listen,
// for programs that accept only one address. It forwards bytes without interpreting them; TLS ends
// at the members.
//
// An endpoint that leads back to the gateway, directly or through another gateway, is rejected at
// startup. A remote client must use TLS, and reaches a member from a network address (remote.go).
//
// A [Proxy] uses one goroutine to accept and two for each connection. Serve waits for all of them.
package tcpproxy
