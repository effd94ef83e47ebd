// Package presence is the client of the gRPC method musterpb.Presence/Hold, with which an agent
// lets a member notice its death before its lease expires. `muster registrar` acts as an agent here.
//
// The agent sends a [Hello], as a google.protobuf.BytesValue, and keeps the stream open. The member
// sends an empty message once it has accepted the stream, and again whenever it wants the
// agent's kernel to acknowledge something. An idle stream wakes neither program. The agent says
// goodbye by closing its side of the stream, and the member then ends it.
//
// Package suspicion describes what the member writes about an agent that is gone without a goodbye.
// etcd answers Unimplemented.
package presence

import (
	"context"
	"encoding/binary"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// A Hello is the agent's only message.
type Hello struct {
	Lease int64
	// Port is the local port of the agent's connection. A member that sees another port is behind a
	// proxy, whereas address translation usually keeps the port.
	Port uint16
	// Registrar is set by `muster registrar`. A member counts those apart from the agents, because
	// a host can have many. It is sent as a further byte.
	Registrar bool
}

// minHelloSize is the size of a hello's lease and port.
const minHelloSize = 10

// ReceiveHello reads the first message of a stream. It ignores the bytes after the fields that it
// knows.
func ReceiveHello(stream musterpb.Presence_HoldServer) (h Hello, err error) {
	m, err := stream.Recv()
	if err != nil {
		return h, err
	}
	b := m.GetValue()
	if len(b) < minHelloSize {
		return h, status.Error(codes.InvalidArgument, "muster: the message is too short")
	}

	h.Lease, h.Port = int64(binary.BigEndian.Uint64(b)), binary.BigEndian.Uint16(b[8:])
	h.Registrar = len(b) > minHelloSize && b[minHelloSize] == 1
	return h, nil
}

// Message returns h in the form in which it is sent.
func (h Hello) Message() *wrapperspb.BytesValue {
	b := binary.BigEndian.AppendUint64(nil, uint64(h.Lease))
	b = binary.BigEndian.AppendUint16(b, h.Port)
	if h.Registrar {
		b = append(b, 1)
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

// goodbyeTimeout limits how long an agent waits for the member to acknowledge its goodbye.
const goodbyeTimeout = 250 * time.Millisecond

// Keep holds a stream for the hello's lease until ctx ends, and then says goodbye. It fills in the port,
// and replaces a stream that fails.
func Keep(ctx context.Context, conn grpc.ClientConnInterface, hello Hello) {
	backoff := retry.Jittered(50*time.Millisecond, time.Minute)
	for ; ctx.Err() == nil; backoff.Wait(ctx) {
		// Back off only from refusals, which come quickly. The SDK paces its own attempts to connect.
		if began := time.Now(); hold(ctx, conn, hello) || time.Since(began) > time.Second {
			backoff.Reset()
		}
	}
}

// hold holds one stream. It reports whether a member accepted the stream.
func hold(ctx context.Context, conn grpc.ClientConnInterface, hello Hello) (welcome bool) {
	open, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, cancel)
	stream, err := musterpb.NewPresenceClient(conn).Hold(clientinfo.Background(open, 0))
	stop()
	if err != nil {
		return false
	}
	if p, ok := peer.FromContext(stream.Context()); ok { //nolint:contextcheck // only that context has the connection
		hello.Port = PortOf(p.LocalAddr)
	}
	_ = stream.Send(hello.Message()) // if Send fails, RecvMsg does too
	defer context.AfterFunc(ctx, func() {
		_ = stream.CloseSend() // never fails
		time.AfterFunc(goodbyeTimeout, cancel)
	})()
	for stream.RecvMsg(new(emptypb.Empty)) == nil {
		welcome = true
	}
	return welcome
}
