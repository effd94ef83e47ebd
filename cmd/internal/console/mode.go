package console

import (
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// A Mode selects the controls that the console shows. It implements pflag.Value.
type Mode string

const (
	// Auto behaves like Full, except that remote browsers get ReadOnly while authentication is
	// disabled.
	Auto Mode = "auto"
	// Full shows all controls. The user's roles still apply.
	Full Mode = "full"
	// ReadOnly hides the controls that make changes. It prevents accidents but is not access
	// control, because the APIs are unaffected.
	ReadOnly Mode = "read-only"
	// Off serves no console.
	Off Mode = "off"
)

func (m Mode) String() string { return string(m) }

// Type returns the type name that a command's help shows for the flag.
func (Mode) Type() string { return "mode" }

// Set parses the name of a mode.
func (m *Mode) Set(name string) error {
	switch mode := Mode(strings.ToLower(strings.TrimSpace(name))); mode {
	case Auto, Full, ReadOnly, Off:
		*m = mode
		return nil
	}
	return errors.New("choose auto, full, read-only or off")
}

// isLocal reports whether the browser runs on the member's host. A reverse proxy also connects from
// loopback, so a request counts as remote if it has a non-local Host or a forwarding header.
func isLocal(q *http.Request) bool {
	from, err := netip.ParseAddrPort(q.RemoteAddr)
	if err != nil || !from.Addr().IsLoopback() || q.Header.Get("Forwarded") != "" || q.Header.Get("X-Forwarded-For") != "" {
		return false
	}
	host := (&url.URL{Host: q.Host}).Hostname()
	to, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && to.IsLoopback()
}
