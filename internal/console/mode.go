package console

import (
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// Mode says what the console offers. It is the value of a flag.
type Mode string

const (
	// Auto is Full, except for browsers on other hosts while authentication is off: those get ReadOnly.
	Auto Mode = "auto"
	// Full offers every change. The user's roles still apply.
	Full Mode = "full"
	// ReadOnly offers no change. It prevents accidents and is no access control: the APIs stay as they are.
	ReadOnly Mode = "read-only"
	// Off serves no console.
	Off Mode = "off"
)

func (m Mode) String() string { return string(m) }

// Type names the value in a command's help.
func (Mode) Type() string { return "mode" }

// Set reads a mode's name.
func (m *Mode) Set(name string) error {
	switch mode := Mode(strings.ToLower(strings.TrimSpace(name))); mode {
	case Auto, Full, ReadOnly, Off:
		*m = mode
		return nil
	}
	return errors.New("choose auto, full, read-only or off")
}

// isLocal reports whether the browser runs on the member's host. A reverse proxy connects from loopback too: it is recognised by
// the host name that it passes on, or by the headers that it adds.
func isLocal(q *http.Request) bool {
	from, err := netip.ParseAddrPort(q.RemoteAddr)
	if err != nil || !from.Addr().IsLoopback() || q.Header.Get("Forwarded") != "" || q.Header.Get("X-Forwarded-For") != "" {
		return false
	}
	host := (&url.URL{Host: q.Host}).Hostname()
	to, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && to.IsLoopback()
}
