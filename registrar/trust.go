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

	"github.com/musterhq/muster/internal/registry"
)

// Trust limits the targets and kinds of a service's checks.
type Trust uint8

// The levels of trust. Services that are listed in a Config always have TrustLocal or higher.
const (
	// TrustNone is for services from an API or a label. Their checks may connect only to the
	// instance's own addresses, and may not read files.
	TrustNone Trust = iota
	// TrustLocal is for services from local files and flags. Their checks may reach any address.
	TrustLocal
	// TrustRoot is for services from files that only root can change. Checks may run commands.
	TrustRoot
)

// ErrForbidden means that the service's Trust level does not allow one of its checks.
var ErrForbidden = errors.New("not allowed")

// rejectExec rejects the command checks of a service that lacks TrustRoot. It runs before any other
// validation.
func rejectExec(s *ServiceConfig) error {
	k := slices.IndexFunc(s.Checks, func(c CheckConfig) bool { return c.Exec != nil })
	if k < 0 || s.Trust == TrustRoot {
		return nil
	}
	return fmt.Errorf("checks[%d]: exec: %w: commands may only come from a local file that root owns and no other user can change", k, ErrForbidden)
}

// maxChecks is the maximum number of health checks for a service that is registered through an API
// or a container label.
const maxChecks = 32

// confine rejects the health checks that are not allowed for a service whose trust level is
// TrustNone. The argument d is the definition of the service s.
func (c *Config) confine(s *ServiceConfig, d definition) error {
	if len(s.Checks) > maxChecks {
		return fmt.Errorf("checks: has %d entries: use at most %d", len(s.Checks), maxChecks)
	}
	for k, id := range d.order {
		given := s.Checks[k]
		if t := given.TLS; t != nil && t.CA+t.Cert+t.Key != "" {
			return fmt.Errorf("checks[%d]: tls: %w: certificate files may only be specified in a local service file", k, ErrForbidden)
		}
		host := explicitHost(given, d.checks[id])
		if given.HTTP+given.TCP+given.UDP+given.GRPC != "" && net.ParseIP(cmp.Or(host, s.Addr)).IsLinkLocalUnicast() {
			return fmt.Errorf("checks[%d]: %w: only a check from a local file may reach a link-local address", k, ErrForbidden)
		}
		if given.Remote && given.HTTP+given.TCP+given.UDP+given.GRPC != "" && namesLoopback(cmp.Or(host, s.Addr, c.Node.Addr)) {
			return fmt.Errorf("checks[%d]: %w: a check that is registered over the network may not reach the agent's loopback addresses: "+
				"use an address of the service that other hosts can reach, or a ttl check", k, ErrForbidden)
		}
		if host == "" || sameHost(host, s.Addr) || (isAddrSpec(s.Addr) || c.isLocalHost(s.Addr)) && c.isLocalHost(host) {
			continue
		}
		return fmt.Errorf("checks[%d]: %w: %s is not an address of this instance: point the check at the instance's address, or define the service in a local file",
			k, ErrForbidden, host)
	}
	return nil
}

// explicitHost returns the host that a check's target names. It returns "" if the target is only a
// path or a port name, because such a target refers to the instance's own address.
func explicitHost(given CheckConfig, ch registry.Check) string {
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

// namesLoopback reports whether a connection to host would certainly go to a loopback address. The
// probe rejects other names once it has resolved them.
func namesLoopback(host string) bool {
	ip := net.ParseIP(host)
	return ip.IsLoopback() || ip.IsUnspecified() || strings.EqualFold(strings.TrimSuffix(host, "."), "localhost")
}

func sameHost(a, b string) bool {
	ip := net.ParseIP(a)
	return strings.EqualFold(a, b) || ip != nil && ip.Equal(net.ParseIP(b))
}

// isLocalHost reports whether an address or name refers to this host. It does not resolve names,
// because the owner of a name could later point it elsewhere.
func (c *Config) isLocalHost(host string) bool {
	if name, _ := os.Hostname(); sameHost(host, "localhost") || sameHost(host, name) || sameHost(host, c.Node.Addr) {
		return true
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return false
	}
	// On error, the list of local addresses is empty, so the check is rejected.
	own, _ := systemAddrs("")
	return ip.IsUnspecified() || slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr().Unmap() == ip.Unmap() })
}
