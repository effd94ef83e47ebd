package sdk

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

const (
	defaultTimeout = 5 * time.Second
	// connectTimeout bounds the opening of a socket, and handshakeTimeout the whole connection
	// attempt. A member that accepts connections but is slow to complete them may be overloaded.
	// Starting again would waste its work, and calls try the other members meanwhile.
	connectTimeout   = 3 * time.Second
	handshakeTimeout = 20 * time.Second
)

// Config configures a [Client]. Only Endpoints is required.
type Config struct {
	// Endpoints lists the client addresses of members: host:port, http://, https://, unix:// or
	// unixs://. They are parsed as by [ParseEndpoints].
	Endpoints []string
	// TLS is used for https endpoints and for endpoints without a scheme. If it is nil, endpoints
	// without a scheme use plain text.
	TLS *tls.Config
	// TLSFrom is an alternative to the TLS field that picks up replaced certificates without a
	// restart; see [TLSFiles]. Open calls TLSFrom once and returns any error. TLSFrom is called
	// again for each new connection; an error is then logged, and the previous result is used.
	TLSFrom func() (*tls.Config, error)
	// Username and Password are the client's credentials. The client fetches a token when it first
	// needs one, and again when a member rejects the token.
	Username, Password string
	// PasswordFrom, if set, is called before each login, so that a changed password is used without
	// a restart. If the function fails, the login uses the last password that the function
	// returned. If there is none, it uses Password.
	PasswordFrom func() (string, error)
	// Tokens replaces Username and Password in a program that makes calls for several users. If it
	// is set, recipes cannot combine several calls into one request, so a busy queue is slower.
	Tokens TokenSource
	// DialTimeout, if set, makes Open wait this long for a connection and fail if there is none.
	DialTimeout time.Duration
	// Timeout limits a unary call whose context has no deadline. The default is 5 s.
	Timeout time.Duration
	// Logger receives log messages about reconnects and lost sessions. If it is nil, the client
	// logs only that calls have waited 3 s for the cluster, and why, to [slog.Default].
	Logger *slog.Logger
	// Dial, if set, opens connections, for example to an in-process server. addr is the endpoint
	// without its scheme.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// AnyCluster makes the client accept responses from any cluster at the endpoints, even if the
	// cluster that it first reached may still be running. It suits programs that only mirror the
	// store, and programs that keep rewriting their desired state. It is not needed for a cluster
	// that is restored at the same addresses.
	AnyCluster bool
	// MaxMsgSize limits the size of a received message in bytes. Zero means no limit.
	MaxMsgSize int
	// Internal is for Muster's own programs. Leave it zero.
	Internal clientinfo.Options

	profile *envProfile // set by ConfigFromEnv
	guessed *string     // the element of Endpoints, if ConfigFromEnv has used the default
}

// Validate returns an error that names the first invalid field. The error matches [ErrInvalid] or
// [ErrNoEndpoints].
func (cfg Config) Validate() error {
	if _, err := expandEndpoints(cfg.Endpoints); err != nil {
		return err
	}
	switch {
	case cfg.Timeout < 0:
		return fmt.Errorf("%w: Config.Timeout is %v; use zero for the default of 5 s", ErrInvalid, cfg.Timeout)
	case cfg.DialTimeout < 0:
		return fmt.Errorf("%w: Config.DialTimeout is %v; use zero to skip waiting", ErrInvalid, cfg.DialTimeout)
	case cfg.MaxMsgSize < 0:
		return fmt.Errorf("%w: Config.MaxMsgSize is %d; use zero for no limit", ErrInvalid, cfg.MaxMsgSize)
	case cfg.TLS != nil && cfg.TLSFrom != nil:
		return fmt.Errorf("%w: Config.TLS and TLSFrom are both set; use one", ErrInvalid)
	case cfg.Tokens != nil && cfg.Username != "":
		return fmt.Errorf("%w: Config.Tokens and Username are both set; use one", ErrInvalid)
	case cfg.Username == "" && cfg.Password != "":
		return fmt.Errorf("%w: Config.Password is set without Username; set both", ErrInvalid)
	}
	return nil
}

func (cfg *Config) usesTLS() bool { return cfg.TLS != nil || cfg.TLSFrom != nil }

// A Client is a connection to one cluster. It is safe for concurrent use. The package comment
// describes failover, retries and errors.
type Client struct {
	cfg  Config
	conn *failover
	log  *slog.Logger

	renewer     renewer
	revoker     *revoker
	stopProfile func()
}

// Open returns a client, or an error if cfg is invalid. By default it does not block: members are
// dialed by the first call. If Config.DialTimeout is set, Open waits for a connection and returns
// [ErrUnavailable] if there is none in time.
func Open(ctx context.Context, cfg Config) (*Client, error) {
	cfg.Timeout = cmp.Or(cfg.Timeout, defaultTimeout)
	if err := cfg.settleProfile(); err != nil {
		return nil, err
	}
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	log := cfg.Logger
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	f, err := newFailover(context.WithoutCancel(ctx), cfg, log)
	if err != nil {
		return nil, err
	}
	c := &Client{cfg: cfg, conn: f, log: log}
	c.renewer.open = map[time.Duration]*renewalBatch{}
	c.revoker = newRevoker(context.WithoutCancel(ctx), c.Revoke, log)
	c.stopProfile = c.keepProfile(context.WithoutCancel(ctx))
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

// Close ends all connections, calls and watches, and waits for the client's goroutines. Close
// sessions first; otherwise their leases remain until they expire.
func (c *Client) Close() error {
	c.conn.sessions.close()
	c.stopProfile()
	c.revoker.close()
	return c.conn.close()
}

// Endpoints returns the configured endpoints, or the agent's socket if the client has chosen that.
func (c *Client) Endpoints() []string { return c.conn.Endpoints() }

// SetEndpoints replaces the endpoints. Connections to endpoints that remain stay open, and calls in
// progress on removed endpoints fail over.
func (c *Client) SetEndpoints(endpoints ...string) error {
	c.conn.finder.stop()
	return c.conn.setEndpoints(endpoints)
}

// Conn returns the failover connection for use with generated gRPC stubs. Deadlines, retries,
// authentication and errors are the same as for the Client's methods.
func (c *Client) Conn() grpc.ClientConnInterface { return c.conn }

// ConnTo returns a connection to one endpoint, which does not have to be one of the client's
// endpoints. Calls on this connection do not fail over, are not retried and do not require a
// leader. Closing the client closes the connection.
func (c *Client) ConnTo(endpoint string) (grpc.ClientConnInterface, error) {
	m, err := c.conn.memberFor(endpoint)
	if err != nil {
		return nil, err
	}
	return &pinned{f: c.conn, m: m}, nil
}
