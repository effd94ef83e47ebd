// Package socket reduces the cost of mostly idle connections. [Buffered] saves memory, and [Direct]
// saves thread wake-ups. [PeerClosed] avoids work for a client that has left, and [Silence]
// reveals one that has died. [HalfOpen] tests a port without disturbing its application.
package socket
