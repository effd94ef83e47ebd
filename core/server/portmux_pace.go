package server

import (
	"context"
	"errors"
	"runtime"
	"time"

	"github.com/musterhq/muster/core/overload"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/socket"
)

// handshakeTurns returns the number of TLS handshakes that may compute their first reply at a time. If
// thousands of hosts reconnect, unlimited handshakes would delay raft and the established
// connections. Those would then time out and add to the handshakes. Each turn lengthens every step of
// their requests by the work of a new connection. With a single turn, hosts could not share it.
func handshakeTurns() int { return max(2, runtime.GOMAXPROCS(0)/2) }

// maxWait is how long a handshake may wait for its turn. Clients give up after 20 s. Without a
// shorter limit, a long queue would serve only those that are about to.
const maxWait = 15 * time.Second

var (
	errAbandoned = errors.New("the client left while its handshake was waiting")
	errNoTurn    = errors.New("the member had no time for the handshake, because too many clients are connecting")
)

// awaitTurn is called when a ClientHello has arrived. It waits until the member has time to answer.
// Hosts take turns, so one host's many handshakes do not delay another's. The turn ends at the next
// use of the socket, so a slow client cannot hold it.
func (c *clientConn) awaitTurn(ctx context.Context) error {
	if c.leaveTurn != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	leave, err := c.mux.handshakes.Enter(ctx, c.host.String())
	if errors.Is(err, context.DeadlineExceeded) {
		return errNoTurn
	} else if err != nil {
		return errAbandoned
	}
	c.leaveTurn = leave
	if socket.PeerClosed(c.Conn) {
		return errAbandoned
	}
	// A turn never blocks. Without yielding, each handshake would end its turn before the next one
	// asked for it, and all of them would wait in the scheduler's queue ahead of other work.
	runtime.Gosched()
	c.mux.yieldToStart(ctx)
	c.mux.reads.wait(sender{host: c.host, connecting: true}, minReads)
	if socket.PeerClosed(c.Conn) {
		return errAbandoned
	}
	if err := c.awaitMemory(ctx); err != nil {
		return err
	}
	// The wait is not the client's fault. The new deadline is generous, because closing the
	// connection now would waste the member's work.
	return c.SetDeadline(time.Now().Add(2 * c.mux.timeout))
}

// headStart limits how long a crowd waits for a member to become ready, which it may never do.
const headStart = 10 * time.Second

// admit lets gRPC clients in. The member must close ready when it has finished its start.
func (m *portMux) admit(ready <-chan struct{}) {
	m.ready, m.crowdDue = ready, time.Now().Add(headStart)
	close(m.serving)
}

// yieldToStart holds a turn, and so all handshakes, while a crowd waits for a member that is not ready.
// The start takes several rounds with its peers. A crowd would make each of them last seconds, and
// repeat its own requests meanwhile.
func (m *portMux) yieldToStart(ctx context.Context) {
	if !chanutil.IsClosed(m.serving) || chanutil.IsClosed(m.ready) || m.handshakes.Waiting() < overload.Hosts {
		return
	}
	select {
	case <-m.ready:
	case <-time.After(time.Until(m.crowdDue)):
	case <-ctx.Done():
	}
}

// awaitServing holds the handshake of a gRPC client until the member serves such clients. They would
// otherwise delay its start with handshakes, and then give up waiting and repeat them.
func (c *clientConn) awaitServing() bool {
	if c.mux.serving != nil && !chanutil.IsClosed(c.mux.serving) {
		c.endTurn()
	}
	return c.mux.waitUntilServing()
}

// endTurn ends the handshake's turn, if it has one.
func (c *clientConn) endTurn() {
	if c.leaveTurn != nil {
		c.leaveTurn()
		c.leaveTurn = nil
	}
}
