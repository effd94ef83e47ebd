package sdk

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"time"

	"google.golang.org/grpc"
)

const (
	defaultTimeout = 5 * time.Second
	// connectTimeout bounds one connection attempt, handshakes included.
	connectTimeout = 3 * time.Second
)

// Config says how to reach a cluster. Only Endpoints is needed.
type Config struct {
	// Endpoints are client addresses of members: host:port, http://, https://, unix:// or unixs://. They are read as
	// [ParseEndpoints] does it.
	Endpoints []string
	// TLS is used for https endpoints and for those without a scheme; nil there means plain text.
	TLS *tls.Config
	// TLSFrom takes the place of TLS: it is asked by Open, which fails with its error, and again for each new connection, so that
	// replaced certificates and authorities are used without a restart. [TLSFiles] makes one. While it fails, what it
	// gave last goes on, and the Logger hears of it.
	TLSFrom func() (*tls.Config, error)
	// Username and Password authenticate; a token is fetched when first needed and renewed when refused.
	Username, Password string
	// PasswordFrom, if set, is called before each login, so that a changed password is used without a restart.
	// If it fails, the login uses its last result, or Password.
	PasswordFrom func() (string, error)
	// Tokens replaces Username and Password in a program that makes calls for several users.
	// Recipes then share no requests between calls, so a busy queue is slower.
	Tokens TokenSource
	// DialTimeout, if set, makes Open wait this long for a first connection and fail without one.
	DialTimeout time.Duration
	// Timeout is the deadline of a unary call whose context has none; 5 s if zero.
	Timeout time.Duration
	// Logger gets reconnects and lost sessions; none if nil.
	Logger *slog.Logger
	// Dial replaces the network, for in-process servers; addr is the endpoint without its scheme.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// AnyCluster takes answers of whichever cluster is behind the endpoints, also while the first one may live: for programs that
	// mirror what is there, or repeat what they want. A restore at the same address doesn't need it.
	AnyCluster bool
	// MaxMsgSize bounds a received message in bytes; unbounded if zero.
	MaxMsgSize int
}

// Validate names the first field that can't be used.
func (cfg Config) Validate() error {
	if _, err := configured(cfg.Endpoints); err != nil {
		return err
	}
	switch {
	case cfg.Timeout < 0:
		return fmt.Errorf("%w: Config.Timeout is %v; use zero for 5 s", ErrInvalid, cfg.Timeout)
	case cfg.DialTimeout < 0:
		return fmt.Errorf("%w: Config.DialTimeout is %v; use zero not to wait", ErrInvalid, cfg.DialTimeout)
	case cfg.MaxMsgSize < 0:
		return fmt.Errorf("%w: Config.MaxMsgSize is %d; use zero for no bound", ErrInvalid, cfg.MaxMsgSize)
	case cfg.TLS != nil && cfg.TLSFrom != nil:
		return fmt.Errorf("%w: Config.TLS and TLSFrom are both set; use one", ErrInvalid)
	case cfg.Tokens != nil && cfg.Username != "":
		return fmt.Errorf("%w: Config.Tokens and Username are both set; use one", ErrInvalid)
	case cfg.Username == "" && cfg.Password != "":
		return fmt.Errorf("%w: Config.Password without Username; set both", ErrInvalid)
	}
	return nil
}

func (cfg *Config) usesTLS() bool { return cfg.TLS != nil || cfg.TLSFrom != nil }

// Client talks to one cluster. See the package comment for its rules.
type Client struct {
	cfg  Config
	conn *failover
	log  *slog.Logger

	revoker *revoker
}

// Open makes a client. Unless Config.DialTimeout asks for it, it doesn't wait for a connection: members are dialed when
// the first call needs one.
func Open(ctx context.Context, cfg Config) (*Client, error) {
	if cfg.Timeout == 0 {
		cfg.Timeout = defaultTimeout
	}
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	log := cfg.Logger
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	f, err := newFailover(context.WithoutCancel(ctx), cfg, log)
	if err != nil {
		return nil, err
	}
	c := &Client{cfg: cfg, conn: f, log: log}
	c.revoker = newRevoker(context.WithoutCancel(ctx), c.Revoke, log)
	if cfg.DialTimeout > 0 {
		ctx, cancel := context.WithTimeout(ctx, cfg.DialTimeout)
		defer cancel()
		if err := f.waitReady(ctx); err != nil {
			c.Close()
			return nil, err
		}
	}
	return c, nil
}

// Close ends all connections, calls and watches, and waits for the client's goroutines. Sessions should be closed
// first: without a connection they can only expire.
func (c *Client) Close() error {
	c.revoker.close()
	return c.conn.close()
}

// Endpoints lists the configured endpoints.
func (c *Client) Endpoints() []string { return c.conn.endpoints() }

// SetEndpoints replaces the endpoints. Connections to those that stay are kept; calls under way on the others fail over.
func (c *Client) SetEndpoints(endpoints ...string) error { return c.conn.setEndpoints(endpoints) }

// Conn is the fail-over connection, for generated stubs: deadlines, retries, authentication and errors are as for the
// Client's own calls.
func (c *Client) Conn() grpc.ClientConnInterface { return c.conn }

// ConnTo is a connection to one endpoint, whether configured or not: no fail-over, no repeating, no demand for a
// leader. It lives as long as the client.
func (c *Client) ConnTo(endpoint string) (grpc.ClientConnInterface, error) {
	return c.conn.pinned(endpoint)
}
