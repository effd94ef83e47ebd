package connect

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"strings"
	"time"
)

// HTTP returns the base URL and a transport for HTTP requests to an endpoint. An endpoint without a
// scheme uses TLS if security is not nil. The transport keeps no connection open.
func HTTP(endpoint string, security *tls.Config, dialTimeout time.Duration) (base string, t *http.Transport) {
	dialer := &net.Dialer{Timeout: dialTimeout}
	t = &http.Transport{TLSClientConfig: security, TLSHandshakeTimeout: dialTimeout, DisableKeepAlives: true, DialContext: dialer.DialContext}
	switch scheme, path, found := strings.Cut(endpoint, "://"); {
	case !found && security != nil:
		endpoint = "https://" + endpoint
	case !found:
		endpoint = "http://" + endpoint
	case strings.HasPrefix(scheme, "unix"):
		t.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) { return dialer.DialContext(ctx, "unix", path) }
		endpoint = strings.Replace(scheme, "unix", "http", 1) + "://localhost"
	}
	return strings.TrimSuffix(endpoint, "/"), t
}
