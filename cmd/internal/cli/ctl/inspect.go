package ctl

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/sdk"
)

// inspector calls the members' /v1/inspect routes, directly or through an agent.
type inspector struct {
	g    *globals
	cfg  sdk.Config
	tls  *tls.Config
	next int // index of the endpoint that responded last, which is tried first
}

func (v *invocation) inspector(ctx context.Context) (*inspector, error) {
	cfg, err := v.g.config(ctx, v)
	if err != nil {
		return nil, err
	}
	security, err := v.g.tlsConfig()
	return &inspector{g: v.g, cfg: cfg, tls: security}, err
}

// errNoRoute means that the servers that responded do not have a route.
var errNoRoute = errors.New("the server does not have this route")

// get requests a route below /v1/inspect/, and decodes the response into answer. It tries the
// endpoints in turn until one succeeds or returns a permanent error.
func (in *inspector) get(ctx context.Context, route string, query url.Values, answer any) error {
	var problems, lacking []string
	for endpoint, err := range in.responding(ctx) {
		if err == nil {
			err = in.getFrom(ctx, endpoint, inspect.Path+route+"?"+query.Encode(), answer)
		}
		if refused := (*failure)(nil); err == nil || errors.As(err, &refused) {
			return err
		}
		problems = append(problems, endpoint+": "+err.Error())
		if errors.Is(err, errNoRoute) {
			lacking = append(lacking, endpoint)
		}
	}
	if len(lacking) > 0 {
		return &failure{
			code: exitConnection, cause: errNoRoute,
			text: fmt.Sprintf("%s%s is not served at %s: the server is probably etcd",
				inspect.Path, route, strings.Join(lacking, ", ")),
			hint: "set --endpoints to a member or agent of Muster",
		}
	}
	return &failure{
		code: exitConnection, text: "no member responded: " + strings.Join(problems, "; "),
		hint: "check --endpoints and the TLS flags; this command uses HTTP, so if the member sets --listen-client-http-urls, use one of those URLs",
	}
}

const (
	// headStart is how long an endpoint may take to respond before the next one is probed too.
	headStart = 250 * time.Millisecond
	// A member that reports no quorum is used once the endpoints before it have had earlierWait to
	// respond, and those after it laterWait.
	earlierWait = 3 * time.Second
	laterWait   = time.Second
)

// responding yields each endpoint once, with an error if it does not respond. It prefers the order
// that begins at in.next, but does not wait for a frozen member while another one has a quorum.
func (in *inspector) responding(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		left := slices.Concat(in.g.endpoints[in.next:], in.g.endpoints[:in.next])
		for len(left) > 0 {
			first, errs := 0, []error(nil)
			if len(left) > 1 {
				first, errs = in.firstToRespond(ctx, left)
			}
			for i, err := range errs {
				if !yield(left[i], err) {
					return
				}
			}
			if errs != nil {
				return
			}
			in.next = slices.Index(in.g.endpoints, left[first])
			if !yield(left[first], nil) {
				return
			}
			left = slices.Delete(left, first, first+1)
		}
	}
}

// firstToRespond probes the endpoints, and returns the index of the first that reports a quorum, or
// else the lowest index of one that responds. If none responds, it returns each one's error.
func (in *inspector) firstToRespond(ctx context.Context, endpoints []string) (int, []error) {
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithTimeout(ctx, saturate.Add(in.g.commandTimeout, inspect.Wait))
	defer cancel()
	type result struct {
		index  int
		quorum bool
		err    error
	}
	errs, done := make([]error, len(endpoints)), make(chan result, len(endpoints))
	fallback := len(endpoints) // the lowest index that responded without a quorum
	var lastStart time.Time
wait:
	for started, finished := 0, 0; finished < len(endpoints); {
		var next, giveUp <-chan time.Time
		if i := started; i < len(endpoints) {
			probes.Go(func() {
				quorum, err := in.probe(ctx, endpoints[i])
				done <- result{i, quorum, err}
			})
			started, lastStart = started+1, time.Now()
		}
		switch {
		case started < len(endpoints):
			next = time.After(headStart)
		case fallback == len(endpoints):
		case slices.Contains(errs[:fallback], nil):
			giveUp = time.After(earlierWait - time.Since(lastStart))
		default:
			giveUp = time.After(laterWait - time.Since(lastStart))
		}
		select {
		case r := <-done:
			if r.quorum {
				return r.index, nil
			}
			errs[r.index], finished = r.err, finished+1
			if r.err == nil {
				fallback = min(fallback, r.index)
			}
		case <-next:
		case <-giveUp:
			break wait
		}
	}
	if fallback < len(endpoints) {
		return fallback, nil
	}
	return 0, errs
}

// probe reports whether the endpoint says that it has a quorum. It fails only if there is no
// response. The route waits for no other member, and the request has no password, so it cannot count
// as a failed login.
func (in *inspector) probe(ctx context.Context, endpoint string) (quorum bool, _ error) {
	base, transport := connect.HTTP(endpoint, in.tls, in.g.dialTimeout)
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, base+inspect.Path+"whoami", http.NoBody)
	if err != nil {
		return false, err
	}
	r, err := transport.RoundTrip(q)
	if err != nil {
		return false, err
	}
	defer r.Body.Close()
	var answer struct{ Quorum bool }
	return json.NewDecoder(r.Body).Decode(&answer) == nil && answer.Quorum, nil
}

// getFrom queries one endpoint. It returns a *failure for a permanent error, which every other
// member would return too.
func (in *inspector) getFrom(ctx context.Context, endpoint, path string, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, saturate.Add(in.g.commandTimeout, inspect.Wait))
	defer cancel()
	base, transport := connect.HTTP(endpoint, in.tls, in.g.dialTimeout)
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, base+path, http.NoBody)
	if err != nil {
		return err
	}
	in.g.authorize(q, in.cfg)
	q.Header.Set("Date", time.Now().UTC().Format(http.TimeFormat)) // a check on the cluster's clock
	r, err := transport.RoundTrip(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode == http.StatusOK {
		return json.NewDecoder(r.Body).Decode(answer)
	}
	refusal := &inspect.ErrorBody{Text: r.Status}
	// If the body is not an ErrorBody, the HTTP status remains as the error text.
	_ = json.NewDecoder(r.Body).Decode(refusal)
	switch {
	case r.StatusCode == http.StatusNotFound && refusal.Kind == "":
		return errNoRoute
	case refusal.Kind == "" || r.StatusCode >= http.StatusInternalServerError:
		return refusal
	case r.StatusCode == http.StatusUnauthorized && in.g.grantAdvice() != "":
		return &failure{code: exitError, text: refusal.Text, hint: in.g.grantAdvice()}
	case r.StatusCode == http.StatusUnauthorized && strings.Contains(r.Header.Get("Via"), "muster-agent"):
		return &failure{code: exitError, text: refusal.Text, hint: "specify --user with the correct password, " +
			"or admit the host's programs with 'muster ctl host-group grant GROUP --local-role ROLE'; " +
			"a client certificate does not authenticate a user through an agent"}
	case refusal.Kind == refusedCertificate:
		return certificateFailure(refusal)
	case r.StatusCode == http.StatusUnauthorized:
		return &failure{code: exitError, text: refusal.Text, hint: "specify --user with the correct password, or a client certificate with --cert and --key"}
	case r.StatusCode == http.StatusBadRequest:
		return &failure{code: exitArgs, text: refusal.Text, cause: refusal}
	}
	return &failure{code: exitError, text: refusal.Text, cause: refusal}
}

const refusedCertificate = "refused.certificate"

// certificateFailure reports a refused client certificate as the commands that use gRPC do.
func certificateFailure(refusal *inspect.ErrorBody) error {
	return &failure{code: exitError, text: refusal.Args["error"], cause: sdk.ErrUnauthenticated}
}

// authorize adds the user's token, or else the password in cfg, to q.
func (g *globals) authorize(q *http.Request, cfg sdk.Config) {
	if g.token != "" {
		q.Header.Set("Authorization", g.token)
	} else if cfg.Username != "" {
		q.SetBasicAuth(cfg.Username, cfg.Password)
	}
}
