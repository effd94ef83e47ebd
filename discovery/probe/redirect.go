package probe

import (
	"cmp"
	"fmt"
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
		for name := range a.Options.Headers { // net/http drops credentials if the URL has another host
			next.Header.Set(name, first.Header.Get(name))
		}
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

// staysAt reports whether a URL has the scheme, host and port of a request. It may instead have the
// name in the request's Host header, with either port, because servers build redirects from those.
func staysAt(q *http.Request, to *url.URL) bool {
	port := func(u *url.URL) string { return cmp.Or(u.Port(), defaultPort(to.Scheme)) }
	named := &url.URL{Host: cmp.Or(q.Host, q.URL.Host)}
	if strings.EqualFold(to.Hostname(), named.Hostname()) {
		return to.Scheme == q.URL.Scheme && (port(to) == port(named) || port(to) == port(q.URL))
	}
	return to.Scheme == q.URL.Scheme && strings.EqualFold(to.Hostname(), q.URL.Hostname()) && port(to) == port(q.URL)
}

func defaultPort(scheme string) string {
	if scheme == "https" {
		return "443"
	}
	return "80"
}
