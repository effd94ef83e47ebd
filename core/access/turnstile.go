package access

import (
	"context"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/manualcert"
)

// A Turnstile throttles connections whose requests were just rejected: such a connection must wait
// for one of a few slots before each read. Otherwise, clients that retry immediately would keep one
// goroutine busy per connection. Those goroutines would compete with lease renewals and heartbeats
// for the processors. Other connections are unaffected.
type Turnstile struct{ turns chan struct{} }

const (
	// turnBytes is the most that a throttled connection reads each time it gets a slot. It is
	// enough for a few dozen requests.
	turnBytes = 8 << 10
	// throttledReads is how many reads wait for a slot after a rejection. One is not enough: many
	// rejections come after the next read has begun, and an unthrottled read takes in hundreds of
	// requests.
	throttledReads = 16
	// refusalTime is how long a slot stays taken for each rejected request. It bounds the rate of
	// rejections, which would otherwise use all the time of the slot's processor.
	refusalTime = 100 * time.Microsecond
	// shortestRest is the shortest delay that a timer keeps accurately. Shorter rests are skipped,
	// so that thousands of connections with one rejection each do not wait for each other.
	shortestRest = time.Millisecond
	// longestTurn limits how long a connection keeps its slot if the client does not read its
	// responses.
	longestTurn = 100 * time.Millisecond
)

// NewTurnstile returns a Turnstile that lets throttled connections use half of the processors.
func NewTurnstile() *Turnstile {
	return &Turnstile{turns: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))}
}

// release frees a slot after the given rest.
func (t *Turnstile) release(rest time.Duration) {
	if rest < shortestRest {
		<-t.turns
		return
	}
	time.AfterFunc(rest, func() { <-t.turns })
}

// Conn wraps a client connection so that the Turnstile can throttle it. Call it once the
// connection's protocol is known. A gRPC handler can find the wrapper through [Conn.RemoteAddr].
func (t *Turnstile) Conn(c net.Conn, client Client) *Conn {
	return &Conn{Conn: c, Client: client, turnstile: t, closed: make(chan struct{})}
}

// Client describes the client of a connection.
type Client struct {
	Secure     bool   // the connection uses TLS
	CommonName string // the common name in the verified client certificate
	// Key is the digest of the certificate's key if the certificate was issued to an enrolled
	// identity, and empty otherwise.
	Key enroll.Digest
	// Manual is set if CommonName is from a manually issued certificate.
	Manual *manualcert.Validity
	// NeedsLogin is set if the client has no certificate, and is remote or was asked for one. Its
	// calls are refused while authentication is disabled, because they would have all permissions.
	NeedsLogin bool
}

// A Conn is a client connection that a Turnstile can throttle.
type Conn struct {
	net.Conn
	Client
	user      atomic.Pointer[string] // see User
	turnstile *Turnstile
	throttled atomic.Int32 // number of reads that must still wait for a slot
	refusals  atomic.Int32 // number of rejections since the connection last released a slot
	tookTurn  bool         // the last Read acquired a slot; used only by the reading goroutine

	mu      sync.Mutex // guards the fields below
	hasTurn bool       // the connection currently holds a slot
	turn    int        // number of the current slot; stops an old timer from releasing a newer slot
	began   time.Time  // when the current slot was acquired

	once   sync.Once
	closed chan struct{} // closed with the connection
}

// NetConn returns the underlying connection.
func (c *Conn) NetConn() net.Conn { return c.Conn }

// NoteCaller records that the caller in ctx has been authorized on c, which may be nil.
func (c *Conn) NoteCaller(ctx context.Context) {
	if user := From(ctx).User; c != nil && user != "" && user != c.User() {
		c.user.Store(new(user))
	}
}

// User returns the user who was last authorized on c, if any. It is a guess at who is sending the next
// request, and must not be used to grant access.
func (c *Conn) User() string {
	if user := c.user.Load(); user != nil {
		return *user
	}
	return ""
}

// Read reads from the connection, after releasing the turnstile slot that the connection may hold.
// If a request was rejected recently, Read waits for a new slot before it returns.
func (c *Conn) Read(b []byte) (int, error) {
	if c.tookTurn {
		c.tookTurn = false
		c.endCurrentTurn()
	}
	if c.throttled.Load() <= 0 {
		return c.Conn.Read(b)
	}
	c.throttled.Add(-1)
	n, err := c.Conn.Read(b[:min(len(b), turnBytes)])
	if err == nil {
		c.waitForTurn()
	}
	return n, err
}

func (c *Conn) waitForTurn() {
	select {
	case c.turnstile.turns <- struct{}{}:
	case <-c.closed:
		return
	}
	c.tookTurn = true
	c.mu.Lock()
	c.hasTurn, c.began = true, time.Now()
	c.turn++
	turn := c.turn
	c.mu.Unlock()
	time.AfterFunc(longestTurn, func() { c.endTurn(turn) })
	if chanutil.IsClosed(c.closed) { // Release the slot here, because Close may have run before it was acquired.
		c.endCurrentTurn()
	}
}

func (c *Conn) endCurrentTurn() {
	c.mu.Lock()
	turn := c.turn
	c.mu.Unlock()
	c.endTurn(turn)
}

func (c *Conn) endTurn(turn int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hasTurn && c.turn == turn {
		c.hasTurn = false
		owed := min(time.Duration(c.refusals.Swap(0))*refusalTime, longestTurn)
		c.turnstile.release(owed - time.Since(c.began))
	}
}

func (c *Conn) Close() error {
	c.once.Do(func() { close(c.closed) })
	c.endCurrentTurn()
	return c.Conn.Close()
}

// Refused records that a request was rejected, so that the next reads wait for a slot.
func (c *Conn) Refused() {
	c.refusals.Add(1)
	c.throttled.Store(throttledReads)
}

// RemoteAddr returns an [Addr], which lets a gRPC handler find its connection.
func (c *Conn) RemoteAddr() net.Addr { return Addr{c.Conn.RemoteAddr(), c} }

// Addr is the remote address of a Conn.
type Addr struct {
	net.Addr
	Conn *Conn
}
