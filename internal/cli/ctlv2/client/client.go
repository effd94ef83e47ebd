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

// Config says whom to ask and how.
type Config struct {
	Endpoints          []string // URLs
	TLS                *tls.Config
	Username, Password string
	DialTimeout        time.Duration
	Timeout            time.Duration // until a member begins to answer, but for watches
	Debug              io.Writer     // takes the requests as curl lines; nil for none
}

// ErrNoEndpoints is for a cluster whose members publish no client URLs.
var ErrNoEndpoints = errors.New("client: no endpoints available")

// Unavailable is a request that no member took, with what came of each.
type Unavailable struct{ Errors []error }

func (u *Unavailable) Error() string {
	var b strings.Builder
	b.WriteString("client: etcd cluster is unavailable or misconfigured")
	for i, err := range u.Errors {
		fmt.Fprintf(&b, "; error #%d: %v\n", i, err)
	}
	return b.String()
}

// Detail is a line for each member.
func (u *Unavailable) Detail() string {
	var b strings.Builder
	for i, err := range u.Errors {
		fmt.Fprintf(&b, "error #%d: %v\n", i, err)
	}
	return b.String()
}

// Client asks the members of a cluster.
type Client struct {
	cfg       Config
	http      *http.Client
	endpoints []string
	next      int // whom to ask first
}

// New connects to nobody yet.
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

// Endpoints are the URLs that requests go to.
func (c *Client) Endpoints() []string { return c.endpoints }

// Sync takes the endpoints from the members that the cluster says it has.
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

// request is what to ask a member, whichever it will be.
type request struct {
	method, path string
	query        url.Values
	body         string
	contentType  string
	once         bool   // a second member must not get what the first may have done
	wait         bool   // the answer comes when there is one
	shown        string // the body in debug output, if it has a password that must not be there
}

type answer struct {
	status int
	header http.Header
	body   []byte
}

// send asks the members one after another until one answers.
func (c *Client) send(ctx context.Context, r request) (*answer, error) {
	failed := &Unavailable{}
	for range c.endpoints {
		endpoint := c.endpoints[c.next]
		a, err := c.ask(ctx, endpoint, r)
		if ctx.Err() != nil {
			return nil, fmt.Errorf("%w while %s was asked", ctx.Err(), endpoint)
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

// neverSent tells whether a request failed before the member could have heard of it.
func neverSent(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// ask is one request to one member.
func (c *Client) ask(ctx context.Context, endpoint string, r request) (*answer, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	req, err := r.to(ctx, endpoint)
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
		return nil, innermost(ctx, err)
	}
	body, err := io.ReadAll(resp.Body)
	if err = errors.Join(err, resp.Body.Close()); err != nil {
		return nil, innermost(ctx, err)
	}
	return &answer{status: resp.StatusCode, header: resp.Header, body: body}, nil
}

// to is the request as HTTP, for the member at endpoint.
func (r request) to(ctx context.Context, endpoint string) (*http.Request, error) {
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

// innermost is why a request failed: our own reason for giving up, or the network's without the request in front.
func innermost(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	if u := (*url.Error)(nil); errors.As(err, &u) {
		return u.Err
	}
	return err
}

// debug writes the request as a curl line that does the same.
func (c *Client) debug(req *http.Request, r request) {
	if c.cfg.Debug == nil {
		return
	}
	line := fmt.Sprintf("cURL Command: curl -X %s %s", req.Method, req.URL)
	if body := cmp.Or(r.shown, r.body); body != "" {
		line += fmt.Sprintf(" -d %q", body)
	}
	fmt.Fprintln(c.cfg.Debug, line)
}

// serverError is what a 5xx means. A member answers so while there is no leader, and another one may know better.
func (a *answer) serverError(endpoint string) error {
	switch {
	case a.status == http.StatusInternalServerError, a.status == http.StatusServiceUnavailable:
		return fmt.Errorf("client: etcd member %s has no leader", endpoint)
	case a.status/100 == 5:
		return fmt.Errorf("client: etcd member %s returns server error [%s]", endpoint, http.StatusText(a.status))
	}
	return nil
}

// errNotJSON is for something that listens there and is no member.
var errNotJSON = errors.New("client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint")

// call sends a request with in as its JSON body, if there is one, and reads the answer into out, if that is wanted. Any status
// but those in want is a refusal.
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
