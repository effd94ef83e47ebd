package registrar

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"github.com/musterhq/muster/internal/base/hostaddr"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// isAddrSpec reports whether s is an address specification, such as iface:NAME or cidr:PREFIX, that
// must be resolved to one of this host's addresses.
func isAddrSpec(s string) bool {
	return s == "" || strings.HasPrefix(s, "iface:") || strings.HasPrefix(s, "cidr:")
}

// trimBrackets removes the brackets around an IPv6 address.
func trimBrackets(addr string) string {
	if inner, ok := strings.CutPrefix(addr, "["); ok && strings.HasSuffix(inner, "]") {
		return inner[:len(inner)-1]
	}
	return addr
}

func checkAddrSpec(s string) error {
	switch kind, arg, _ := strings.Cut(s, ":"); {
	case kind == "cloud":
		return fmt.Errorf("%q: cloud address discovery is not supported yet", s)
	case kind == "iface" && (arg == "" || strings.ContainsAny(arg, "/ ")):
		return fmt.Errorf("%q names no interface", s)
	case kind == "cidr":
		if _, err := netip.ParsePrefix(arg); err != nil {
			return fmt.Errorf("%q is not a prefix", s)
		}
	}
	return nil
}

// A resolver resolves address specifications to addresses of this host.
type resolver struct {
	reach registry.Reach
	// addrs lists the addresses of iface, or of all interfaces if iface is empty. Tests replace it.
	addrs func(iface string) ([]netip.Prefix, error)
}

// newResolver returns a resolver that makes its requests to the store through call.
func (r *Registrar) newResolver(
	ctx context.Context, endpoints []string, call func(context.Context, func(context.Context) error) error,
) *resolver {
	reach := registry.Reach{Endpoints: endpoints}
	reach.Members = func() (urls []string, err error) {
		err = call(ctx, func(ctx context.Context) (err error) {
			urls, err = r.store.Members(ctx)
			return err
		})
		return urls, err
	}
	reach.Agent = func() (agent localnode.Agent, err error) {
		if r.via != nil && registry.OnSocket(r.via) {
			err = call(ctx, func(ctx context.Context) (err error) {
				agent, err = registry.SocketAgent(ctx, r.via)
				return err
			})
		}
		return agent, err
	}
	return &resolver{reach: reach, addrs: systemAddrs}
}

// ErrNoAddress means that this host has no matching address. The condition may be temporary.
var ErrNoAddress = errors.New("no address found")

// An accessError is an [ErrNoAddress] whose cause is that the cluster is unavailable or rejects the
// credentials. Its text does not mention the address, because setting one would not help.
type accessError struct{ error }

func (e accessError) Unwrap() error      { return e.error }
func (accessError) Is(target error) bool { return target == ErrNoAddress }

// resolve returns the address for spec. It prefers IPv4 and never returns a link-local address.
func (r *resolver) resolve(spec string) (string, error) {
	kind, arg, _ := strings.Cut(spec, ":")
	switch kind {
	case "iface":
		return r.pick(spec, arg, func(netip.Addr) bool { return true })
	case "cidr":
		p, err := netip.ParsePrefix(arg)
		if err != nil {
			return "", err
		}
		return r.pick(spec, "", p.Contains)
	default:
		addr, err := r.reach.Host()
		switch {
		case errors.Is(err, sdk.ErrUnavailable), relayed.Admission(err) != "", errors.Is(err, sdk.ErrPermissionDenied):
			return "", accessError{err}
		case errors.Is(err, sdk.ErrUnauthenticated):
			return "", accessError{fmt.Errorf("%w: this host needs an enrollment token or valid credentials", err)}
		case err != nil:
			return "", fmt.Errorf("%w: %w: set the address with node.addr or --addr", ErrNoAddress, err)
		}
		return addr, nil
	}
}

func (r *resolver) pick(spec, iface string, ok func(netip.Addr) bool) (string, error) {
	prefixes, err := r.addrs(iface)
	if err != nil {
		return "", fmt.Errorf("%w: %s: %w", ErrNoAddress, spec, err)
	}
	var ipv6 string
	for _, p := range prefixes {
		ip := p.Addr().Unmap()
		if !ok(ip) || ip.IsLinkLocalUnicast() || ip.IsMulticast() {
			continue
		}
		if ip.Is4() {
			return ip.String(), nil
		}
		if stable := hostaddr.Stable(ip); ok(stable) {
			ip = stable
		}
		if ipv6 == "" {
			ipv6 = ip.String()
		}
	}
	if ipv6 == "" {
		return "", fmt.Errorf("%w: %s", ErrNoAddress, spec)
	}
	return ipv6, nil
}

func systemAddrs(iface string) ([]netip.Prefix, error) {
	var addrs []net.Addr
	var err error
	if iface == "" {
		addrs, err = net.InterfaceAddrs()
	} else {
		var i *net.Interface
		if i, err = net.InterfaceByName(iface); err == nil {
			addrs, err = i.Addrs()
		}
	}
	var out []netip.Prefix
	for _, a := range addrs {
		if p, perr := netip.ParsePrefix(a.String()); perr == nil {
			out = append(out, p)
		}
	}
	return out, err
}

// NodeAddr returns the address of the services that specify none. It is a host name if node.addr
// is one. NodeAddr may ask the store for its members, so callers should keep the result.
func (r *Registrar) NodeAddr(ctx context.Context) (string, error) {
	cfg := r.Config()
	if !isAddrSpec(cfg.Node.Addr) {
		return cfg.Node.Addr, nil
	}
	// r.resolver keeps state that belongs to the reconciler's goroutine.
	direct := func(ctx context.Context, request func(context.Context) error) error { return request(ctx) }
	own := r.newResolver(ctx, cfg.Store.Endpoints, direct)
	return own.resolve(cfg.Node.Addr) //nolint:contextcheck // its name lookup has a short limit
}
