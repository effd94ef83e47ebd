package issuer

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// maxStableAddresses leaves room in a token for the members' own addresses.
const maxStableAddresses = 4

// ParseAddresses returns stable addresses as host:port. Each value is a host, which may have a port
// and the scheme https. The error is an [enroll.Refusal].
func ParseAddresses(values []string, defaultPort string) (addresses []string, _ error) {
	if len(values) > maxStableAddresses {
		return nil, refuse(enroll.Malformed, "%d addresses are too many: specify at most %d", len(values), maxStableAddresses)
	}
	for _, value := range values {
		address := strings.TrimSuffix(strings.TrimPrefix(strings.ToLower(value), "https://"), "/")
		host, port, err := net.SplitHostPort(address)
		if err != nil {
			host, port = strings.Trim(address, "[]"), defaultPort
		}
		ip, err := netip.ParseAddr(host)
		valid := err == nil && ip.Zone() == "" && !ip.IsUnspecified()
		if err != nil {
			host = strings.TrimSuffix(host, ".")
			valid = len(host) <= 253 && !slices.ContainsFunc(strings.Split(host, "."), func(label string) bool { return !enroll.IsNodeName(label) })
		}
		if n, err := strconv.ParseUint(port, 10, 16); !valid || err != nil || n == 0 {
			return nil, refuse(enroll.Malformed, "%.300q is not an address: use a DNS name or an IP address, with an optional port, such as muster.example.com:2379", value)
		}
		addresses = append(addresses, net.JoinHostPort(host, port))
	}
	return sortedSet(addresses), nil
}

// SetAddresses replaces the cluster's stable addresses, whose port defaults to this member's. The
// new generation makes all machines renew, and so learn of them.
func (i *Issuer) SetAddresses(ctx context.Context, values []string) error {
	v, port := i.node.View(), "2379"
	if urls := i.endpoints(v); len(urls) > 0 {
		_, port, _ = net.SplitHostPort(addressOf(urls[0]))
	}
	addresses, err := ParseAddresses(values, port)
	if err != nil {
		return err
	}
	err = i.editTrust(ctx, v, func(t *enroll.Trust) bool {
		changed := !slices.Equal(t.Addresses, addresses) || len(OwnAddresses(v)) != len(addresses)
		t.Generation, t.Addresses, t.AddressHistory = t.Generation+1, addresses, ""
		if len(addresses) > 0 {
			t.AddressHistory = v.History.String()
		}
		return changed
	})
	if err == nil {
		_ = i.sync(ctx) // Run retries
	}
	return err
}

// OwnAddresses returns the stable addresses, unless they were set before a restore or recovery. Only
// an operator can tell whether they now lead to this cluster, or still to the one that it is a copy of.
func OwnAddresses(v *machine.View) []string {
	if t := v.Auth.Trust(); t.AddressHistory == v.History.String() {
		return t.Addresses
	}
	return nil
}

func addressOf(u *url.URL) string { return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443")) }

// tokenAddresses returns the stable addresses, followed by those in the members' client URLs.
func tokenAddresses(stable []string, urls []*url.URL) []string {
	addresses := slices.Clone(stable)
	for _, u := range urls {
		if address := addressOf(u); !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	return addresses
}

// StrandedTokens returns the IDs of the tokens that are usable at the time now, but hold no address
// of a present member and no stable one. If a token's addresses were not recorded, it counts if all
// members have enrolled since it was created.
func StrandedTokens(v *machine.View, now int64) (ids []string) {
	current, members := tokenAddresses(v.Auth.Trust().Addresses, clientURLs(v.Members)), memberIdentities(v)
	for _, g := range v.Auth.Grants() {
		reaches := slices.ContainsFunc(g.Addresses, func(address string) bool { return slices.Contains(current, address) })
		if len(g.Addresses) == 0 {
			reaches = slices.ContainsFunc(members, func(m *enroll.Identity) bool { return m.Enrolled <= g.Created })
		}
		if !reaches && g.IsUsable(now) {
			ids = append(ids, g.ID)
		}
	}
	return ids
}
