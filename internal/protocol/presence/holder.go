package presence

import (
	"errors"
	"io"
	"net"
	"time"

	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/internal/base/socket"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

const (
	// ProbeAfter is the silence after which a server's kernel probes a holder's machine.
	ProbeAfter = 2 * time.Second
	// ProbeTimeout is how long a silent machine has to acknowledge a message before it counts as
	// missing. The kernel repeats the message several times meanwhile, so lost packets do not matter.
	ProbeTimeout = 900 * time.Millisecond
)

// reports holds the second message with which a relay reports each kind of death.
var reports = map[End]string{Lost: "lost", Silent: "silent"}

// An End is the way in which a stream has ended.
type End int

const (
	// Broken covers a reset, a proxy's close and the server's own, which prove nothing about a process.
	Broken End = iota
	// Goodbye means that the holder no longer wants to be watched.
	Goodbye
	// Lost means that the holder's process has died.
	Lost
	// Silent means that a relay has found the holder's machine missing.
	Silent
)

// A Holder is a server's view of a stream, or of an HTTP request that stands for one.
type Holder struct {
	Hello Hello
	// Conn is the client's connection, for which [socket.HungUp] must work.
	Conn net.Conn
	// Send sends any message. It is not called concurrently.
	Send func() error
	// Wait blocks until the stream has ended. It returns Broken unless the client has sent a reason.
	Wait func() End
}

// Accept reads the hello of a stream that has arrived on conn.
func Accept(stream musterpb.Presence_HoldServer, conn net.Conn) (Holder, error) {
	m, err := stream.Recv()
	if err != nil {
		return Holder{}, err
	}
	hello, err := parseHello(m.GetValue())
	send := func() error { return stream.Send(new(emptypb.Empty)) }
	return Holder{Hello: hello, Conn: conn, Send: send, Wait: func() End {
		switch m, err := stream.Recv(); {
		case err == nil && hello.Relayed && string(m.GetValue()) == reports[Lost]:
			return Lost
		case err == nil && hello.Relayed && string(m.GetValue()) == reports[Silent]:
			return Silent
		case err == nil || errors.Is(err, io.EOF):
			return Goodbye
		}
		return Broken
	}}, err
}

// Direct reports whether the connection comes from the holder's machine, and not from a proxy.
func (h Holder) Direct() bool {
	return h.Hello.Port == PortOf(socket.Innermost(h.Conn).RemoteAddr()) && (h.Hello.Port != 0 || !h.Hello.Relayed)
}

// AwaitEnd is like Wait, but returns Lost if a registrar or program has itself closed the connection.
func (h Holder) AwaitEnd() End {
	end := h.Wait()
	if end == Broken && !h.Hello.IsAgent() && !h.Hello.Relayed && h.Direct() && socket.HungUp(h.Conn) {
		return Lost
	}
	return end
}
