package probe

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/registry"
)

func (a *attempt) http(ctx context.Context) Result {
	o := a.Options
	// Each probe opens a new connection, because a reused one would hide that the service has
	// stopped accepting connections.
	tr := &http.Transport{
		// Dial with the probe's context. The transport's context outlives the request, so a hanging
		// dial would leak.
		DialContext:     func(_ context.Context, _, addr string) (net.Conn, error) { return a.connect(ctx, addr) },
		TLSClientConfig: a.tls, DisableKeepAlives: true, MaxResponseHeaderBytes: maxResponse,
	}
	defer tr.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, o.Method, a.Target, strings.NewReader(o.Send))
	if err != nil {
		return failed(errors.New(redact.Text(err.Error())))
	}
	req.Header.Set("User-Agent", "muster-probe")
	req.Header.Set("Accept", "*/*")
	if a.Consul { // services recognize this text, for example to keep probes out of their logs
		req.Header.Set("User-Agent", "Consul Health Check")
	}
	for name, value := range o.Headers {
		req.Header.Set(name, value)
	}
	req.Header.Set(httpx.ProbeHeader, "1")
	if a.Remote {
		req.Header.Set(httpx.RemoteProbeHeader, "1")
	}
	req.Host = req.Header.Get("Host")
	resp, err := (&http.Client{Transport: tr, CheckRedirect: a.checkRedirect}).Do(req)
	if err != nil {
		if u := (*url.Error)(nil); errors.As(err, &u) {
			err = u.Err // omit the URL, so that the cause fits in the check's output
		}
		summary, quoted := cutQuotation(redact.Text(a.conceal(explainTimeout(ctx, err).Error(), req.URL)))
		return failed(errors.New(a.withBody(summary, quoted)))
	}
	defer func() { _ = resp.Body.Close() }()
	return a.evaluate(ctx, resp)
}

func (a *attempt) evaluate(ctx context.Context, resp *http.Response) Result {
	limit := int64(MaxOutput)
	if a.Options.Body != "" {
		limit = maxResponse
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, limit))
	code := strconv.Itoa(resp.StatusCode)
	out := code + " from " + redact.URL(a.Target)
	if resp.Request.Response != nil && code[0] > '3' {
		out += ", redirected to " + a.conceal(redact.URL(resp.Request.URL.String()), resp.Request.URL)
	}
	if err != nil {
		summary, quoted := cutQuotation(a.conceal(explainTimeout(ctx, err).Error(), resp.Request.URL))
		return failed(errors.New(a.withBody(out+", truncated: "+summary, quoted)))
	}
	if to := resp.Header.Get("Location"); to != "" && code[0] == '3' {
		out += " to " + a.conceal(redact.URL(to), resp.Request.URL) + " (not followed)"
	}
	status, want := registry.StatusCritical, a.Options.Status
	expected := len(want) == 0 && code[0] == '2' || slices.Contains(want, code) || slices.Contains(want, code[:1]+"xx")
	switch {
	case expected && a.matches(body):
		status = registry.StatusPassing
	case expected:
		out += fmt.Sprintf(", but the body doesn't match %q", a.concealedPattern(resp.Request.URL))
	case resp.StatusCode == http.StatusTooManyRequests:
		status = registry.StatusWarning
	case len(want) > 0:
		out += ", expected " + strings.Join(want, " or ")
	}
	notReady := resp.StatusCode >= http.StatusBadGateway && resp.StatusCode <= http.StatusGatewayTimeout
	a.evidence.wrongAnswer.Store(status == registry.StatusCritical && !notReady)
	switch resp.StatusCode {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound:
		a.evidence.unrecognized.Store(!expected)
	}
	shown := redact.Text(a.conceal(string(body[:min(len(body), MaxOutput)]), resp.Request.URL))
	interrupted := expected && err != nil
	return Result{Status: status, Output: Clip(a.withBody(out, shown), MaxOutput), Answered: !interrupted}
}

// withBody returns a check's output. Its first line is stored in the registry, so whatever the
// application wrote goes on the following lines.
func (a *attempt) withBody(summary, body string) string {
	if body == "" || a.Confined || a.Options.HideBody {
		return summary
	}
	return summary + "\n" + body
}

// quotation matches the errors in which net/http quotes a response that is not valid HTTP.
var quotation = lazyregexp.New(`(?s)^(.*?malformed (?:HTTP|MIME)[A-Za-z ]*?)(?:: | ("))(.*)`)

// cutQuotation splits an error's text before the part that quotes the response. A program that
// fails before it has sent its headers may write its error page in their place.
func cutQuotation(text string) (summary, quoted string) {
	m := quotation.FindStringSubmatch(text)
	if m == nil {
		return text, ""
	}
	return m[1], m[2] + m[3]
}
