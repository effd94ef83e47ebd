package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
)

// Config configures a [Client].
type Config struct {
	Endpoints          []string // URLs
	TLS                *tls.Config
	Username, Password string
	DialTimeout        time.Duration
	Timeout            time.Duration // time limit for each member's response, except for watches
	Debug              io.Writer     // if not nil, receives each request as a curl command
}

// ErrNoEndpoints is returned if no member publishes a client URL.
var ErrNoEndpoints = errors.New("client: no endpoints available")

// Unavailable is the error of a request that failed on every member. Errors has one entry per
// attempt.
type Unavailable struct{ Errors []error }

func (u *Unavailable) Error() string {
	var b strings.Builder
	b.WriteString("client: etcd cluster is unavailable or misconfigured")
	for i, err := range u.Errors {
		fmt.Fprintf(&b, "; error #%d: %v\n", i, err)
	}
	return b.String()
}

// Detail returns one line per failed attempt.
func (u *Unavailable) Detail() string {
	var b strings.Builder
	for i, err := range u.Errors {
		fmt.Fprintf(&b, "error #%d: %v\n", i, err)
	}
	return b.String()
}

// A Client sends requests to the members of a cluster.
type Client struct {
	cfg       Config
	http      *http.Client
	endpoints []string
	next      int // index of the endpoint to try first
}

// New returns a client. It does not connect until the first request.
func New(cfg Config) *Client {
	dialer := &net.Dialer{Timeout: cfg.DialTimeout}
	return &Client{
		cfg:       cfg,
		endpoints: cfg.Endpoints,
		http: &http.Client{Transport: &http.Transport{
			Proxy: http.ProxyFromEnvironment, DialContext: dialer.DialContext, TLSClientConfig: cfg.TLS, TLSHandshakeTimeout: cfg.DialTimeout,
		}},
	}
}

// Close drops the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Endpoints returns the URLs that requests are sent to.
func (c *Client) Endpoints() []string { return c.endpoints }

// Sync replaces the endpoints with the members' client URLs.
func (c *Client) Sync(ctx context.Context) error {
	members, err := c.Members(ctx)
	if err != nil {
		return err
	}
	var all []string
	for _, m := range members {
		all = append(all, m.ClientURLs...)
	}
	if len(all) == 0 {
		return ErrNoEndpoints
	}
	c.endpoints, c.next = all, 0
	return nil
}

// A request is an HTTP request that can be sent to any member.
type request struct {
	method, path string
	query        url.Values
	body         string
	contentType  string
	// once is true if the request is not idempotent. Such a request must not be retried if a member
	// may already have received it.
	once      bool
	wait      bool   // a long poll, without a timeout
	debugBody string // shown in debug output instead of a body that contains a password
}

type rawResponse struct {
	status int
	header http.Header
	body   []byte
}

// send tries the members in turn until one responds.
func (c *Client) send(ctx context.Context, r request) (*rawResponse, error) {
	failed := &Unavailable{}
	for range c.endpoints {
		endpoint := c.endpoints[c.next]
		a, err := c.sendTo(ctx, endpoint, r)
		if ctx.Err() != nil {
			return nil, fmt.Errorf("%w while waiting for %s", ctx.Err(), endpoint)
		}
		if err == nil {
			err = a.serverError(endpoint)
		}
		if err == nil {
			return a, nil
		}
		c.next = (c.next + 1) % len(c.endpoints)
		failed.Errors = append(failed.Errors, err)
		if r.once && !neverSent(err) {
			return nil, err
		}
	}
	return nil, failed
}

// neverSent reports whether a request failed before it could reach the member.
func neverSent(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// sendTo sends r to one member.
func (c *Client) sendTo(ctx context.Context, endpoint string, r request) (*rawResponse, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	req, err := r.httpRequest(ctx, endpoint)
	if err != nil {
		return nil, err
	}
	if c.cfg.Username != "" {
		req.SetBasicAuth(c.cfg.Username, c.cfg.Password)
	}
	c.debug(req, r)
	if !r.wait && c.cfg.Timeout > 0 {
		slow := time.AfterFunc(c.cfg.Timeout, func() {
			cancel(fmt.Errorf("client: endpoint %s exceeded header timeout", endpoint))
		})
		defer slow.Stop()
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, requestError(ctx, err)
	}
	body, err := io.ReadAll(resp.Body)
	if err = errors.Join(err, resp.Body.Close()); err != nil {
		return nil, requestError(ctx, err)
	}
	return &rawResponse{status: resp.StatusCode, header: resp.Header, body: body}, nil
}

// httpRequest returns the HTTP request for the member at endpoint.
func (r request) httpRequest(ctx context.Context, endpoint string) (*http.Request, error) {
	target, err := url.Parse(endpoint)
	if err != nil {
		return nil, err
	}
	target.Path = strings.TrimSuffix(target.Path, "/") + r.path
	target.RawQuery = r.query.Encode()
	req, err := http.NewRequestWithContext(ctx, r.method, target.String(), strings.NewReader(r.body))
	if err != nil {
		return nil, err
	}
	if r.contentType != "" {
		req.Header.Set("Content-Type", r.contentType)
	}
	return req, nil
}

// requestError returns context.Cause(ctx) if ctx is done, and otherwise err without its *url.Error
// wrapper.
func requestError(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	if u := (*url.Error)(nil); errors.As(err, &u) {
		return u.Err
	}
	return err
}

// debug writes the request as an equivalent curl command.
func (c *Client) debug(req *http.Request, r request) {
	if c.cfg.Debug == nil {
		return
	}
	line := fmt.Sprintf("cURL Command: curl -X %s %s", req.Method, req.URL)
	if body := cmp.Or(r.debugBody, r.body); body != "" {
		line += fmt.Sprintf(" -d %q", body)
	}
	fmt.Fprintln(c.cfg.Debug, line)
}

// serverError returns an error if the response has a 5xx status. A member without a leader responds
// with such a status, so the request may succeed on another member.
func (a *rawResponse) serverError(endpoint string) error {
	switch {
	case a.status == http.StatusInternalServerError, a.status == http.StatusServiceUnavailable:
		return fmt.Errorf("client: etcd member %s has no leader", endpoint)
	case a.status/100 == 5:
		return fmt.Errorf("client: etcd member %s returns server error [%s]", endpoint, http.StatusText(a.status))
	}
	return nil
}

// errNotJSON is returned if a response is not valid JSON, which suggests that the endpoint is not a
// cluster member.
var errNotJSON = errors.New("client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint")

// call sends the request r. If the argument "in" is not nil, its JSON encoding is the request body.
// If the argument "out" is not nil, the JSON response is decoded into it. call returns an error if
// the HTTP status is not listed in want.
func (c *Client) call(ctx context.Context, r request, in, out any, want ...int) error {
	if in != nil {
		b, err := json.Marshal(in)
		if err != nil {
			return err
		}
		r.body, r.contentType = string(b), "application/json"
	}
	a, err := c.send(ctx, r)
	if err != nil {
		return err
	}
	if !slices.Contains(want, a.status) {
		var refusal struct{ Message string }
		if json.Unmarshal(a.body, &refusal) != nil || refusal.Message == "" {
			return fmt.Errorf("unexpected status code %d", a.status)
		}
		return errors.New(refusal.Message)
	}
	if out != nil && json.Unmarshal(a.body, out) != nil {
		return errNotJSON
	}
	return nil
}
