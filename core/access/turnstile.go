package access

import (
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// Turnstile has connections whose requests were just refused take turns. A crowd
// that asks again at once would otherwise keep a goroutine a connection ready to
// run, and whoever renews a lease or leads a term waits behind all of them at
// each step of his way. Connections that are not refused never meet it.
type Turnstile struct{ turns chan struct{} }

const (
	// turnBytes is how much a refused connection reads in a turn: some dozens of requests.
	turnBytes = 8 << 10
	// longestTurn ends a turn that goes on because the client does not take its answers.
	longestTurn = 100 * time.Millisecond
)

// NewTurnstile leaves half of the processors to everybody else.
func NewTurnstile() *Turnstile {
	return &Turnstile{turns: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))}
}

// Conn is what a client's connection becomes once it is known what it speaks.
// What it knows about the client leads from its RemoteAddr to where a call is served.
func (t *Turnstile) Conn(c net.Conn, who Client) *Conn {
	return &Conn{Conn: c, Client: who, turnstile: t, gone: make(chan struct{})}
}

// Client is what a connection tells about who is at the other end.
type Client struct {
	Secure     bool   // it came by TLS
	CommonName string // see Credentials
}

// Conn is one connection. Its took belongs to the goroutine that reads it.
type Conn struct {
	net.Conn
	Client
	turnstile *Turnstile
	refused   atomic.Bool // a request, since the last Read
	took      bool        // a turn, which may have ended by itself

	mu   sync.Mutex // guards the fields below
	has  bool       // it is this connection's turn
	turn int        // counts them, for the timer of an earlier one to know

	once sync.Once
	gone chan struct{} // closed with the connection
}

// Read ends the turn, if there is one, and waits for the next if it has to.
func (c *Conn) Read(b []byte) (int, error) {
	if c.took {
		c.took = false
		c.end()
	}
	if !c.refused.Load() {
		return c.Conn.Read(b)
	}
	c.refused.Store(false)
	n, err := c.Conn.Read(b[:min(len(b), turnBytes)])
	if err == nil {
		c.await()
	}
	return n, err
}

func (c *Conn) await() {
	select {
	case c.turnstile.turns <- struct{}{}:
	case <-c.gone:
		return
	}
	c.took = true
	c.mu.Lock()
	c.has = true
	c.turn++
	turn := c.turn
	c.mu.Unlock()
	time.AfterFunc(longestTurn, func() { c.endTurn(turn) })
	select {
	case <-c.gone: // Close may have come before the turn
		c.end()
	default:
	}
}

func (c *Conn) end() {
	c.mu.Lock()
	turn := c.turn
	c.mu.Unlock()
	c.endTurn(turn)
}

func (c *Conn) endTurn(turn int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.has && c.turn == turn {
		c.has = false
		<-c.turnstile.turns
	}
}

func (c *Conn) Close() error {
	c.once.Do(func() { close(c.gone) })
	c.end()
	return c.Conn.Close()
}

// Refused has the connection wait for its turn: one of its requests was refused.
func (c *Conn) Refused() { c.refused.Store(true) }

// RemoteAddr leads from a call to its connection, which grpc doesn't show otherwise.
func (c *Conn) RemoteAddr() net.Addr { return Addr{c.Conn.RemoteAddr(), c} }

// Addr is the remote address of a Conn.
type Addr struct {
	net.Addr
	Conn *Conn
}
