package presence

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/socket"
)

const (
	// reportTimeout limits how long a relay waits for a member to acknowledge the end of a stream.
	reportTimeout = 5 * time.Second
	// lateAfter is the silence after which a relay sends a message to a remote holder.
	lateAfter = 2 * ProbeAfter
)

var errAgent = status.Error(codes.Unimplemented, "muster: only members watch agents")

// Relay passes a holder's stream on to a member, and tells the member if the holder dies. The member
// watches the relay's machine on behalf of a local holder. The relay itself watches a remote holder's
// machine, so that the relay's death says nothing about it.
//
// ctx has the holder's credentials. It must end when the relay stops, and not when the holder leaves.
// Relay returns the member's error, or nil once the holder has left. Wait must return after that.
func Relay(ctx context.Context, cluster grpc.ClientConnInterface, h Holder) error {
	if h.Hello.IsAgent() {
		return errAgent
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	hello, local := h.Hello, isLocal(h.Conn)
	hello.Relayed = true
	up, err := open(ctx, cluster, hello, local && h.Direct())
	if err != nil {
		return err
	}

	heard, failed, ended := make(chan struct{}, 1), make(chan error, 1), make(chan End, 1)
	go func() { failed <- receiveAll(up, func() { chanutil.Signal(heard) }) }()
	go func() { ended <- h.AwaitEnd() }()
	report := func(end End) error {
		if message, ok := reports[end]; ok {
			_ = up.Send(wrapperspb.Bytes([]byte(message))) // after a failure, the lease expires
		}
		_ = up.CloseSend() // never fails
		defer time.AfterFunc(reportTimeout, cancel).Stop()
		<-failed //nolint:errcheck // the holder has left, so nobody could be told
		return nil
	}

	var check <-chan time.Time
	for welcome := heard; ; {
		select {
		case <-welcome:
			welcome = nil
			_ = h.Send() // after a failure, Wait returns
			if !local && h.Direct() && socket.Probe(h.Conn, ProbeAfter) == nil {
				check = time.After(lateAfter)
			}
		case <-check:
			silence, _ := socket.Silence(h.Conn)
			if silence >= lateAfter && staysSilent(ctx, cluster, h) {
				return report(Silent)
			}
			check = time.After(max(lateAfter-silence, 0))
		case end := <-ended:
			return report(end)
		case err := <-failed:
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
	}
}

// isLocal reports whether a connection comes from this machine.
func isLocal(c net.Conn) bool {
	c = socket.Innermost(c)
	from, isTCP := c.RemoteAddr().(*net.TCPAddr)
	to, _ := c.LocalAddr().(*net.TCPAddr)
	return !isTCP || from.IP.IsLoopback() || to != nil && from.IP.Equal(to.IP)
}

// staysSilent sends a message to a silent holder, and waits for its acknowledgement. It reports false
// unless a member answers meanwhile, because the relay's own network may be down.
func staysSilent(ctx context.Context, cluster grpc.ClientConnInterface, h Holder) bool {
	ctx, cancel := context.WithCancel(ctx) // a deadline would make the client avoid the member
	defer cancel()
	_ = h.Send() // after a failure, Silence reports a closed connection
	time.AfterFunc(ProbeTimeout, cancel)
	_, err := healthpb.NewHealthClient(cluster).Check(ctx, new(healthpb.HealthCheckRequest))
	<-ctx.Done()
	silence, _ := socket.Silence(h.Conn)
	return err == nil && silence >= lateAfter
}
