package probe

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"runtime"
	"sync/atomic"
	"syscall"
)

// evidence collects what a Prober learns beyond its Result. It travels in the probe's context, so
// that it reaches the Runner through a Config.Probe that wraps the Prober.
type evidence struct {
	// dial describes the probe's first TCP connection. Later ones follow redirects. For a udp
	// check, it says only whether the datagram was refused.
	dial atomic.Pointer[dialOutcome]
	// wrongAnswer is set if the application failed the check with a response other than "not ready".
	wrongAnswer atomic.Bool
	// unrecognized is set if that response was about the request; see State.Unrecognized.
	unrecognized atomic.Bool
}

type dialOutcome struct {
	addr    netip.AddrPort // the resolved address, if the connection succeeded or was refused
	refused bool
}

type evidenceKey struct{}

// evidenceOf returns the evidence that a Runner put into ctx, or else one that nobody reads.
func evidenceOf(ctx context.Context) *evidence {
	if e, ok := ctx.Value(evidenceKey{}).(*evidence); ok {
		return e
	}
	return new(evidence)
}

// connect opens a TCP connection and records the outcome.
func (a *attempt) connect(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := a.dial(ctx, "tcp", addr)
	outcome := dialOutcome{refused: isRefusal(err)}
	var remote net.Addr
	if err == nil {
		remote = conn.RemoteAddr()
	} else if op, ok := errors.AsType[*net.OpError](err); ok && outcome.refused {
		remote = op.Addr
	}
	if tcp, ok := remote.(*net.TCPAddr); ok {
		outcome.addr = netip.AddrPortFrom(tcp.AddrPort().Addr().Unmap(), tcp.AddrPort().Port())
	}
	a.evidence.dial.CompareAndSwap(nil, &outcome)
	return conn, err
}

func isRefusal(err error) bool {
	const wsaeconnrefused = syscall.Errno(10061)
	return errors.Is(err, syscall.ECONNREFUSED) || runtime.GOOS == "windows" && errors.Is(err, wsaeconnrefused)
}
