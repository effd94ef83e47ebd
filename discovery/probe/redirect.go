package probe

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

const maxRedirects = 10

// checkRedirect decides whether an http check follows a redirect.
func (a *attempt) checkRedirect(next *http.Request, via []*http.Request) error {
	if a.Options.Headers["Referer"] == "" {
		next.Header.Del("Referer") // the Referer would leak the previous URL's query string
	}
	first := via[0]
	if !a.Options.Redirects {
		if !a.followsOwnRedirects() || !staysAt(first, next.URL) {
			return http.ErrUseLastResponse
		}
		next.URL.Host, next.Host = first.URL.Host, first.Host
	}

	switch {
	case len(via) > maxRedirects:
		return fmt.Errorf("more than %d redirects", maxRedirects)
	case a.Confined && (next.URL.Host != first.URL.Host || next.URL.Scheme != first.URL.Scheme):
		return fmt.Errorf("redirected to %s, but this check may only reach %s", next.URL.Host, first.URL.Host)
	}
	return nil
}

// followsOwnRedirects reports whether a check without Options.Redirects follows the redirects that
// stay at its server. A check in Consul's format lacks that option only if it disables redirects.
func (a *attempt) followsOwnRedirects() bool {
	expectsOne := slices.ContainsFunc(a.Options.Status, func(s string) bool { return strings.HasPrefix(s, "3") })
	return !a.Options.NoRedirects && !a.Consul && !expectsOne
}

// staysAt reports whether a URL has the scheme, host and port of a request. It may name them as
// the request's Host header does, from which servers build their redirects.
func staysAt(q *http.Request, to *url.URL) bool {
	origin := func(u *url.URL) string {
		return u.Scheme + net.JoinHostPort(strings.ToLower(u.Hostname()), cmp.Or(u.Port(), defaultPort(u.Scheme)))
	}
	named := &url.URL{Scheme: q.URL.Scheme, Host: cmp.Or(q.Host, q.URL.Host)}
	return origin(to) == origin(q.URL) || origin(to) == origin(named)
}

func defaultPort(scheme string) string {
	if scheme == "https" {
		return "443"
	}
	return "80"
}
