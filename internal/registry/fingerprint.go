package registry

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// NoChecks stands for the fingerprints of an instance that has no checks.
const NoChecks = "none"

// Fingerprint identifies the request that a check of the given instance sends. It leaves out the
// check's ID and timing, and what differs between a service's instances: the host, and the port's
// number. The fingerprint of a check that cannot be [Health.Mistyped] is its kind.
//
// Fingerprints are stored, so their form must not change. The parts that may hold a secret
// contribute only 12 bits, which reveal a change but cannot be reversed.
func (c *Check) Fingerprint(in *Instance) string {
	o := cmp.Or(c.Options, new(CheckOptions))
	var port, request, query string
	switch c.Kind {
	case CheckHTTP:
		u, err := url.Parse(c.Target)
		if err != nil {
			return c.Kind.String()
		}
		port, query = u.Port(), u.RawQuery
		// Only an expected client error changes what 401, 403 or 404 means.
		expected := slices.DeleteFunc(slices.Clone(o.Status), func(s string) bool { return !strings.HasPrefix(s, "4") })
		slices.Sort(expected)
		request = fmt.Sprintf("%s %s %q %t %q",
			cmp.Or(o.Method, "GET"), u.Scheme, cmp.Or(u.EscapedPath(), "/"), o.Redirects, expected)
	case CheckGRPC:
		addr, service, _ := strings.Cut(c.Target, "/")
		_, port, _ = net.SplitHostPort(addr)
		request = service
	default:
		return c.Kind.String()
	}

	tls := cmp.Or(o.TLS, new(CheckTLS))
	request = fmt.Sprintf("%q %q", in.portName(port), request)
	open := sha256.Sum256([]byte(request))
	secret := sha256.Sum256(fmt.Appendf(nil, "%s/%s %q %q %q %q %q",
		in.NS, in.Svc, query, o.Headers, o.Send, tls.Cert, tls.ServerName))
	return fmt.Sprintf("%s-%x%x%x", c.Kind, open[:4], secret[0], secret[1]>>4)
}

// portName returns the name of the instance's port with the given number, or "?" if it has none.
func (i *Instance) portName(number string) string {
	for _, e := range i.Endpoints {
		if strconv.FormatUint(uint64(e.Port), 10) == number {
			return e.Name
		}
	}
	return "?"
}

// PassedKey returns the key that records the checks with which a service last passed.
func PassedKey(ns, name string) string { return keyspace.Passed + ns + "/" + name }

// LastPassed returns the fingerprints of the checks with which a service last passed, or nil if the
// cluster knows none.
func (r *Registry) LastPassed(ctx context.Context, ns, name string) ([]string, error) {
	res, err := r.cfg.Store.Get(ctx, PassedKey(ns, name))
	kv, found := res.First()
	if err != nil || !found {
		return nil, err
	}
	record, err := hostrecord.Decode[hostrecord.Passed](kv.Value)
	if err != nil {
		return nil, fmt.Errorf("passed checks of %s/%s: %w", ns, name, err)
	}
	return record.Checks, nil
}
