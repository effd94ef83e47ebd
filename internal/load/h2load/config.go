package h2load

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/internal/load/histogram"
)

// maxMessage is the size limit of a parsed reply.
const maxMessage = 1 << 30

// Access holds the credentials for a server that requires TLS or authentication.
type Access struct {
	// TLS, if set, enables TLS on the connections.
	TLS *tls.Config
	// Token, if set, is the token from Authenticate to send with each call.
	Token string
}

// Config describes a load.
type Config struct {
	// Addrs lists the servers as host:port. They are assigned to connections round-robin.
	Addrs []string
	Access
	// Conns is the number of connections (default 1). Clients is the total number of calls in
	// flight (default Conns).
	Conns, Clients int
	// Method is the path, such as "/etcdserverpb.KV/Put".
	Method string
	// Next generates the requests. It is called once per connection, and returns a function that
	// appends a client's next request to dst. That function is called only from the connection's
	// goroutine.
	Next func(conn int) func(client int, dst []byte) []byte
	// Receive is called once per connection to create that connection's reply handler. The handler
	// gets each reply and the time since the start of the run. It must not retain msg. If it
	// returns an error, the call counts as failed. If Receive is nil, replies are counted without
	// being parsed.
	Receive func(conn int) func(client int, msg []byte, at time.Duration) error
	// Stream makes each client keep one stream open and send all its requests on it. Each request
	// gets one reply.
	Stream bool
	// Push is for calls in which the server sends messages without being asked, such as a watch.
	// Each client opens a stream, sends its initial messages (see Opening), and receives until the
	// context is done. Setting Push implies Stream.
	Push bool
	// Opening returns the number of messages to send at the start of each stream of the given
	// connection. If the field is nil, one message is sent.
	Opening func(conn int) int
	// The run ends after Total calls or after Duration, whichever comes first; 0 means no limit.
	// Run then waits for the calls in flight.
	Total    int
	Duration time.Duration
	// Rate is the total number of calls per second; 0 means unlimited.
	Rate float64
	// Timeout is how long to wait for any data from a server; 0 means 30 s.
	Timeout time.Duration
	// Begin is called when all connections are established, and End after the last reply.
	Begin, End func()
	// Progress is called periodically with the number of successful calls.
	Progress func(done int64)
}

// authority returns the :authority header for all calls. The servers ignore it.
func (cfg *Config) authority() string { return cfg.Addrs[0] }

func (cfg *Config) setDefaults() error {
	if len(cfg.Addrs) == 0 {
		return errors.New("h2load: no server address: specify at least one host:port")
	}
	cfg.Conns = max(cfg.Conns, 1)
	cfg.Clients = cmp.Or(cfg.Clients, cfg.Conns)
	if cfg.Clients < cfg.Conns {
		return fmt.Errorf("h2load: %d clients can't use %d connections: use at least one client per connection", cfg.Clients, cfg.Conns)
	}
	if cfg.Push {
		cfg.Stream, cfg.Total = true, cfg.Clients
	}
	if cfg.Total <= 0 && cfg.Duration <= 0 {
		return errors.New("h2load: Total or Duration is required")
	}
	if cfg.Rate < 0 || cfg.Timeout < 0 {
		return errors.New("h2load: Rate and Timeout must not be negative")
	}
	cfg.Timeout = cmp.Or(cfg.Timeout, 30*time.Second)
	return nil
}

// A Report holds the results of a run.
type Report struct {
	// Begun counts the calls that were sent, and Done those that succeeded.
	Begun, Done uint64
	// Errors counts failed calls by error message.
	Errors map[string]uint64
	// Bytes is the total size of the replies, including their gRPC prefixes.
	Bytes   uint64
	Elapsed time.Duration
	Latency histogram.Histogram
}

// Failed returns the number of failed calls.
func (r *Report) Failed() (n uint64) {
	for _, k := range r.Errors {
		n += k
	}
	return n
}

// FirstError returns the most frequent error message, or "" if there is none.
func (r *Report) FirstError() string {
	if len(r.Errors) == 0 {
		return ""
	}
	return slices.MaxFunc(slices.Collect(maps.Keys(r.Errors)), func(a, b string) int { return cmp.Compare(r.Errors[a], r.Errors[b]) })
}

// PerSecond returns the rate of successful calls.
func (r *Report) PerSecond() float64 {
	if r.Elapsed <= 0 {
		return 0
	}
	return float64(r.Done) / r.Elapsed.Seconds()
}

func (r *Report) add(s *stats) {
	r.Begun += s.begun
	r.Done += s.done
	r.Bytes += s.bytes
	r.Latency.Merge(&s.latency)
	for what, n := range s.errors {
		r.Errors[what] += n
	}
}

func codeName(code int) string { return codes.Code(uint32(code)).String() }
