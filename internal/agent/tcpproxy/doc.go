// Package tcpproxy is the TCP proxy behind `muster gateway start` and the agent's --gateway-listen, for programs that
// can be told one address only. It passes bytes on and knows nothing of what they say; TLS ends at the
// members.
//
// An endpoint that leads back to the gateway, directly or by another one, is refused at the start.
//
// [Proxy] has one goroutine that accepts and two a connection, all awaited in Serve.
package tcpproxy
