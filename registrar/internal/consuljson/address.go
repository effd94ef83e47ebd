package consuljson

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar"
)

// This file derives an instance's endpoints from the address and the ports of its definition.

const maxAddress = 1024

// setEndpoints sets the address and the ports of out, and records in out.Consul what they do not
// show. A service whose address names no host, or another port, gets no endpoints.
func (s Service) setEndpoints(out *registrar.ServiceConfig) error {
	ports := slices.Clone(s.Ports)
	if s.Port != 0 {
		ports = []consuldef.Port{{Port: s.Port}}
	}
	given, names := out.Consul, map[string]bool{}
	for _, p := range ports {
		if names[p.Name] || hasControl(p.Name) {
			return errors.New("ports: port names must be unique, and have no control characters")
		}
		names[p.Name] = true
		if p.Default && given.DefaultPort != "" {
			return errors.New("ports: only one port can be the default")
		} else if p.Default {
			given.DefaultPort = portName(p.Name)
		}
		out.Ports[portName(p.Name)] = registrar.Port{Number: uint32(p.Port), Proto: registry.DefaultProto}
	}
	if given.DefaultPort != "" {
		given.Ports = ports
	} else { // the first name in alphabetical order counts
		slices.SortFunc(ports, func(a, b consuldef.Port) int { return strings.Compare(a.Name, b.Name) })
	}
	host, port, err := SplitAddress(s.Address)
	otherPort := port != "" && len(ports) > 0 && !slices.ContainsFunc(ports, func(p consuldef.Port) bool { return strconv.Itoa(int(p.Port)) == port })
	out.Addr = host
	if host != s.Address {
		given.Address = s.Address
	}
	if given.Unlisted = host == "" && s.Address != "" || otherPort; given.Unlisted {
		given.Ports, out.Ports = ports, nil // out.Addr still says which host the checks may reach
	}
	return err
}

func hasControl(s string) bool { return strings.ContainsFunc(s, unicode.IsControl) }

var plainName = lazyregexp.New(`^(?i:[a-z0-9]([a-z0-9-]*[a-z0-9])?)?$`)

// portName returns the name of the endpoint for a port.
func portName(given string) string {
	if plainName.MatchString(given) { // Label would also replace words such as "query"
		return given
	}
	return registry.Label(given)
}

// SplitAddress returns the host and the port that an address such as "http://10.0.0.7" or "db:5432"
// names. Both are empty if it names no host.
func SplitAddress(address string) (host, port string, err error) {
	scheme, rest, isURL := strings.Cut(address, "://")
	switch bare := strings.TrimSuffix(strings.TrimPrefix(address, "["), "]"); {
	case len(address) > maxAddress || hasControl(address):
		return "", "", fmt.Errorf("address: use at most %d bytes without control characters", maxAddress)
	case net.ParseIP(bare).IsUnspecified():
		return "", "", fmt.Errorf("address: %q is the unspecified address: use the address that clients connect to, not the listen address", address)
	case isHost(bare):
		return bare, "", nil
	case address == "", strings.HasPrefix(address, "iface:"), strings.HasPrefix(address, "cidr:"):
		return address, "", nil // the registrar finds the address
	case !isURL:
		rest = address
	case strings.Contains(scheme, "unix"), scheme == "file":
		return "", "", nil
	}
	u, err := url.Parse("//" + rest)
	if err != nil || !isHost(u.Hostname()) || strings.Contains(u.Hostname(), ":") && !strings.HasPrefix(u.Host, "[") {
		return "", "", nil //nolint:nilerr // any text is an address
	}
	return u.Hostname(), u.Port(), nil
}

// isHost reports whether the registry accepts an address.
func isHost(address string) bool {
	like := registry.Instance{ID: "a", NS: "a", Svc: "a", Worker: true, Addr: address, Consul: "{}"}
	return address != "" && like.Validate(registry.Naming{}) == nil
}
