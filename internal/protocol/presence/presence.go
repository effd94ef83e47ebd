// Package presence implements the gRPC method musterpb.Presence/Hold, with which the holder of a lease
// lets a member notice its death before the lease expires. Agents, registrars and programs that
// register themselves each hold a stream.
//
// The holder sends a [Hello] and keeps the stream open. The server sends an empty message once it has
// accepted the stream, and again whenever it wants the holder's kernel to acknowledge something. An
// idle stream wakes neither program. The holder says goodbye by closing its side of the stream.
//
// The first hop reports the death of a process, and the member watches the machine. An agent therefore
// relays each stream of its clients on a stream of its own; see [Relay].
//
// Package suspicion describes what the member writes about a holder that is gone without a goodbye.
// etcd answers Unimplemented.
package presence

import (
	"encoding/binary"
	"net"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// A Hello is the first message of a stream. That of an agent has only a lease and a port.
type Hello struct {
	Lease int64
	// Port is the local port of the sender's connection. A server that sees another port is behind a
	// proxy, whereas address translation usually keeps the port.
	Port uint16
	// Registrar is set by `muster registrar`.
	Registrar bool
	// Program means that the lease's instances end with the holder's process. A registrar that runs a
	// command sets it too.
	Program bool
	// Relayed means that the sender is an agent that speaks for a client. Port is then 0 unless that
	// client is on the agent's machine.
	Relayed bool
}

// IsAgent reports whether the holder is an agent.
func (h Hello) IsAgent() bool { return !h.Registrar && !h.Program }

// The layout of a hello is in presence.proto.
const (
	minHelloSize  = 10
	fullHelloSize = 14
)

const (
	flagRegistrar = 1 << iota
	flagProgram
	flagRelayed
)

// parseHello ignores the bytes after the fields that it knows.
func parseHello(b []byte) (h Hello, err error) {
	if len(b) < minHelloSize {
		return h, status.Error(codes.InvalidArgument, "muster: the message is too short")
	}

	h.Lease, h.Port = int64(binary.BigEndian.Uint64(b)), binary.BigEndian.Uint16(b[8:])
	h.Registrar = len(b) > minHelloSize && b[minHelloSize] == 1
	if h.Registrar && len(b) >= fullHelloSize && b[11]&(flagRegistrar|flagProgram) != 0 {
		h.Registrar, h.Program, h.Relayed = b[11]&flagRegistrar != 0, b[11]&flagProgram != 0, b[11]&flagRelayed != 0
		h.Port = binary.BigEndian.Uint16(b[12:])
	}
	return h, nil
}

// Message returns h in the form in which it is sent.
func (h Hello) Message() *wrapperspb.BytesValue {
	var flags byte
	for flag, set := range map[byte]bool{flagRegistrar: h.Registrar, flagProgram: h.Program, flagRelayed: h.Relayed} {
		if set {
			flags |= flag
		}
	}

	b := binary.BigEndian.AppendUint64(nil, uint64(h.Lease))
	b = binary.BigEndian.AppendUint16(b, h.Port)
	if flags != 0 {
		b = append(b, 1)
	}
	if flags&^flagRegistrar != 0 {
		b = binary.BigEndian.AppendUint16(append(b, flags), h.Port)
	}
	return wrapperspb.Bytes(b)
}

// PortOf returns the port of a TCP address, and 0 for any other.
func PortOf(addr net.Addr) uint16 {
	if tcp, ok := addr.(*net.TCPAddr); ok {
		return tcp.AddrPort().Port()
	}
	return 0
}
