package registrar

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery"
)

// Trust says what the checks of a service may do.
type Trust uint8

// The levels of trust. The services of a Config have at least TrustLocal.
const (
	// TrustNone is for services from an API or a label. Their checks may only reach the instance's own addresses, and read no files.
	TrustNone Trust = iota
	// TrustLocal is for services from local files and flags. Their checks may reach any address.
	TrustLocal
	// TrustRoot is for services from files that only root can change. Their checks may also run commands.
	TrustRoot
)

// ErrForbidden means that a check does more than its service's Trust allows.
var ErrForbidden = errors.New("not allowed")

// refuseExec comes before all other validation, so that a command is refused as such whatever else is wrong.
func refuseExec(s *ServiceConfig) error {
	k := slices.IndexFunc(s.Checks, func(c CheckConfig) bool { return c.Exec != nil })
	if k < 0 || s.Trust == TrustRoot {
		return nil
	}
	return fmt.Errorf("checks[%d]: exec: %w: commands may only come from a local file that root owns and no other user can change", k, ErrForbidden)
}

// maxChecks bounds the checks of a service from an API or a label.
const maxChecks = 32

// confine refuses the checks that a service with TrustNone may not have. d is its definition.
func (c *Config) confine(s *ServiceConfig, d definition) error {
	if len(s.Checks) > maxChecks {
		return fmt.Errorf("checks: has %d entries: use at most %d", len(s.Checks), maxChecks)
	}
	for k, id := range d.order {
		given := s.Checks[k]
		if t := given.TLS; t != nil && t.CA+t.Cert+t.Key != "" {
			return fmt.Errorf("checks[%d]: tls: %w: only a local file may name certificate files", k, ErrForbidden)
		}
		host := namedHost(given, d.checks[id])
		if given.HTTP+given.TCP+given.UDP+given.GRPC != "" && net.ParseIP(cmp.Or(host, s.Addr)).IsLinkLocalUnicast() {
			return fmt.Errorf("checks[%d]: %w: only a check from a local file may reach a link-local address", k, ErrForbidden)
		}
		if host == "" || sameHost(host, s.Addr) || (isSpec(s.Addr) || c.thisHost(s.Addr)) && c.thisHost(host) {
			continue
		}
		return fmt.Errorf("checks[%d]: %w: %s is not an address of this instance: check its own address, or define the service in a local file",
			k, ErrForbidden, host)
	}
	return nil
}

// namedHost is the host that a check spells out. It is empty for a path or the name of a port, which mean the instance's own address.
func namedHost(given CheckConfig, ch discovery.Check) string {
	if given.HTTP != "" && given.HTTP[0] != '/' {
		if u, err := url.Parse(ch.Target); err == nil && u.Hostname() != "" {
			return u.Hostname()
		}
		return "localhost" // as in http://:8080
	}
	addr, _, _ := strings.Cut(given.TCP+given.UDP+given.GRPC, "/")
	host, _, _ := net.SplitHostPort(addr)
	return host
}

func sameHost(a, b string) bool {
	ip := net.ParseIP(a)
	return strings.EqualFold(a, b) || ip != nil && ip.Equal(net.ParseIP(b))
}

// thisHost reports whether an address or a name is this host's. It resolves no names, since their owners could change the answer.
func (c *Config) thisHost(host string) bool {
	if name, _ := os.Hostname(); sameHost(host, "localhost") || sameHost(host, name) || sameHost(host, c.Node.Addr) {
		return true
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return false
	}
	own, _ := systemAddrs("") // without the list, the check is refused
	return ip.IsUnspecified() || slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr().Unmap() == ip.Unmap() })
}
