// Package clientenv defines the environment variables that say how to reach a cluster, and their
// precedence. The commands and [github.com/musterhq/muster/sdk.ConfigFromEnv] both use it.
package clientenv

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// Prefixes lists, in order of precedence, the prefixes of the environment variables that set flags
// of `muster ctl`.
var Prefixes = [...]string{"MUSTERCTL_", "ETCDCTL_"}

// These environment variables list the endpoints of the members. All commands read them.
const (
	MusterEndpoints = "MUSTER_ENDPOINTS"
	EtcdEndpoints   = "ETCDCTL_ENDPOINTS"
)

// Lookup returns the name and value of the environment variable that sets a flag. Empty variables
// count as unset. Lookup drops a trailing carriage return, which appears if an environment file was
// saved on Windows.
func Lookup(getenv func(string) string, flag string) (name, value string) {
	for i, prefix := range Prefixes {
		if list := getenv(MusterEndpoints); i > 0 && flag == "endpoints" && strings.TrimSpace(list) != "" {
			return MusterEndpoints, list
		}
		name = prefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
		if value = strings.TrimRight(getenv(name), "\r"); value != "" {
			return name, value
		}
	}
	return "", ""
}

// Endpoints returns the endpoints from the environment, or "" if there are none. A daemon uses them
// if neither its flags nor its configuration file set any.
func Endpoints(getenv func(string) string) string {
	if list := getenv(MusterEndpoints); strings.TrimSpace(list) != "" {
		return list
	}
	return getenv(EtcdEndpoints)
}

// A Conflict is the error for two environment variables that specify different endpoints.
type Conflict struct{ Ours, Etcds string }

func (c *Conflict) Error() string {
	return fmt.Sprintf("%s=%q and %s=%q name different members: which cluster is meant?", MusterEndpoints, c.Ours, EtcdEndpoints, c.Etcds)
}

// CheckEndpoints returns a [Conflict] if MUSTER_ENDPOINTS takes effect and ETCDCTL_ENDPOINTS names
// other members. The secure argument says whether endpoints without a scheme use TLS. The parse
// function splits a list into endpoints.
func CheckEndpoints(getenv func(string) string, secure bool, parse func(...string) ([]string, error)) error {
	name, ours := Lookup(getenv, "endpoints")
	etcds := getenv(EtcdEndpoints)
	if name != MusterEndpoints || strings.TrimSpace(etcds) == "" {
		return nil
	}
	normalize := func(list string) []string {
		endpoints, err := parse(list)
		if err != nil {
			return []string{list} // the error is reported when the list is used
		}
		for i, e := range endpoints {
			endpoints[i] = Canonical(e, secure)
		}
		slices.Sort(endpoints)
		return slices.Compact(endpoints)
	}
	if slices.Equal(normalize(ours), normalize(etcds)) {
		return nil
	}
	return &Conflict{ours, etcds}
}

// Canonical returns an endpoint with a scheme, a lower-case host and the shortest form of its
// address. localhost becomes 127.0.0.1.
func Canonical(endpoint string, secure bool) string {
	scheme, addr, found := strings.Cut(endpoint, "://")
	if !found {
		scheme, addr = "http", endpoint
		if secure {
			scheme = "https"
		}
	}
	if strings.HasPrefix(scheme, "unix") {
		return endpoint
	}
	addr = strings.TrimSuffix(addr, "/")
	if host, port, err := net.SplitHostPort(addr); err == nil {
		if host = strings.TrimSuffix(strings.ToLower(host), "."); host == "localhost" {
			host = "127.0.0.1"
		}
		if ip, err := netip.ParseAddr(host); err == nil {
			host = ip.Unmap().String()
		}
		addr = net.JoinHostPort(host, port)
	}
	return scheme + "://" + addr
}
