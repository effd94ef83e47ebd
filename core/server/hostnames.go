package server

import (
	"context"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/chanutil"
)

// isOwnHost reports whether host is in this member's certificates or is this machine's name. The
// router calls it for plain HTTP requests whose host is not among the configured names.
func (s *Server) isOwnHost(ctx context.Context, host string) bool {
	certified := func(id *pki.Identity) bool { return id != nil && id.IsFor(host) }
	return certified(s.ids.client) || certified(s.ids.peer) || s.machine.matches(ctx, host)
}

// machineName resolves and caches this machine's short and fully qualified host names.
type machineName struct {
	short     func() (string, error)                                 // os.Hostname, except in tests
	canonical func(ctx context.Context, host string) (string, error) // CNAME lookup

	lock chan struct{} // mutex for the fields below; a channel, so that waiting can be cancelled
	full string        // fully qualified host name, with a trailing dot
	// When to look up the full name again, since DNS may be unavailable at boot.
	expires time.Time
}

func newMachineName() *machineName {
	return &machineName{short: os.Hostname, canonical: net.DefaultResolver.LookupCNAME, lock: make(chan struct{}, 1)}
}

const (
	resolveTimeout = 2 * time.Second
	nameLifetime   = time.Minute
)

func (m *machineName) matches(ctx context.Context, host string) bool {
	own, err := m.short()
	if err != nil || own == "" {
		return false
	}
	label, _, _ := strings.Cut(own, ".")
	if strings.EqualFold(host, own) || strings.EqualFold(host, label) {
		return true
	}
	// Query the resolver only for names that start with this machine's short name.
	first, _, _ := strings.Cut(host, ".")
	return strings.EqualFold(first, label) && strings.EqualFold(host+".", m.fqdn(ctx, own))
}

// fqdn returns the fully qualified name, like `hostname --fqdn` but with a trailing dot.
func (m *machineName) fqdn(ctx context.Context, own string) string {
	if !chanutil.Acquire(ctx, m.lock) {
		return ""
	}
	defer func() { <-m.lock }()
	if time.Now().Before(m.expires) {
		return m.full
	}
	lookupCtx, done := context.WithTimeout(ctx, resolveTimeout)
	defer done()
	full, err := m.canonical(lookupCtx, own)
	if ctx.Err() != nil {
		return "" // the request was cancelled; the next request repeats the lookup
	}
	m.expires = time.Now().Add(nameLifetime)
	if err == nil {
		m.full = strings.TrimSuffix(full, ".") + "."
	}
	return m.full
}

// knownHosts returns the advertised and whitelisted host names.
func (c *Config) knownHosts() []string {
	return slices.Concat(hostsOf(c.AdvertiseClientURLs), hostsOf(c.InitialAdvertisePeerURLs), c.HostWhitelist)
}
