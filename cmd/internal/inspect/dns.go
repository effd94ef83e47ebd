package inspect

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

type dnsAnswers struct {
	Server  string      `json:"server"`
	Answers []dnsAnswer `json:"answers"`
	// Filtered is set if the caller's permissions may have removed records. It does not tell whether
	// they did.
	Filtered bool `json:"filtered,omitempty"`
}

type dnsAnswer struct {
	Name       string   `json:"name"`
	Type       string   `json:"type"`
	Rcode      string   `json:"rcode"`
	Truncated  bool     `json:"truncated,omitempty"`
	Records    []string `json:"records"`
	Additional []string `json:"additional"`
}

// resolve queries the member's own DNS port, so that the result is exactly what a resolver would
// get. The caller chooses only the service, and cannot make the member query an arbitrary name or
// server.
func (a *API) resolve(ctx context.Context, q *query) (any, error) {
	r, ref, _, err := a.readService(ctx, q, "service", q.required("service"))
	if err != nil {
		return nil, err
	}
	server := a.dns()
	if server == nil {
		return nil, newError(http.StatusNotFound, "no_dns")
	}
	addr := server.Addr()
	if addr.Addr().IsUnspecified() {
		addr = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), addr.Port())
	}
	all, name := dnsAnswers{Server: server.Addr().String(), Filtered: !r.readsAllNames()}, ref.Svc+"."+ref.NS+".svc."+server.Zone()
	visible := r.visibleRecords(ref, name, server.Zone())
	for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeSRV} {
		const usualPayload = 1232
		msg := new(dns.Msg).SetQuestion(name, kind).SetEdns0(usualPayload, false)
		msg.RecursionDesired = false
		m, err := dns.ExchangeContext(ctx, msg, addr.String())
		if err != nil {
			return nil, fmt.Errorf("DNS at %s: %w", addr, err)
		}
		if slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeCNAME }) && !r.readsAllNames() {
			// Reset these fields, because they describe the CNAME's target, which the caller may
			// not be allowed to see.
			m.Rcode, m.Truncated = dns.RcodeSuccess, false
		}
		all.Answers = append(all.Answers, dnsAnswer{
			name, dns.TypeToString[kind], dns.RcodeToString[m.Rcode], m.Truncated, zoneLines(m.Answer, visible), zoneLines(m.Extra, visible),
		})
	}
	return all, nil
}

// readsAllNames reports whether the caller may read all the keys that DNS answers are built from.
func (r *reader) readsAllNames() bool {
	return r.readable(prefix(registry.Prefix)) &&
		r.readable(prefix(linkstate.Prefix)) && r.readable(prefix(records.Prefix))
}

// visibleRecords returns a filter for the DNS answers about a service. The name argument is the
// service's DNS name. Through a policy or a host name, an answer can include data from other
// services, other data centres and static records. A caller who cannot read all of those sees only
// the records derived from keys that the caller may read.
func (r *reader) visibleRecords(ref registry.Ref, name, zone string) func(dns.RR) bool {
	if r.readsAllNames() {
		return func(dns.RR) bool { return true }
	}
	known := map[string]bool{} // visible addresses and fully qualified names
	add := func(root, suffix string) {
		below := root + strings.TrimPrefix(ref.InstanceKey(), linkstate.Reserved)
		if !r.readable(prefix(below)) {
			return
		}
		for rec := range r.at.Live(prefix(below)) {
			id := string(rec.Key()[len(below):])
			in, _ := registry.DecodeInstance(registry.Ref{NS: ref.NS, Svc: ref.Svc, ID: id}, rec.Value())
			known[id+"."+ref.Svc+"."+ref.NS+".svc."+suffix] = true
			for _, e := range in.Endpoints {
				known[hostKey(e.Addr)] = true
			}
			known[hostKey(in.TaggedAddrs["wan"])] = true
		}
	}
	add(linkstate.Reserved, zone)
	key := registry.ServiceKey(ref.NS, ref.Svc)
	policy, _ := registry.DecodeService(ref.NS, ref.Svc, r.at.Get([]byte(key)).Value())
	if r.readable(point(key)) {
		known[hostKey(policy.ExternalName)] = true
	}
	for _, dc := range policy.Failover {
		add(linkstate.Root(dc), dc+".dc."+zone)
	}
	return func(rr dns.RR) bool {
		owner := rr.Header().Name
		ownName := owner == name || known[owner] && strings.Contains(owner, "."+ref.Svc+"."+ref.NS+".svc.")
		return ownName && known[hostKey(dns.Field(rr, dns.NumField(rr)))]
	}
}

// hostKey returns an address or a host name in canonical form, without a port.
func hostKey(host string) string {
	if bare, _, err := net.SplitHostPort(host); err == nil {
		host = bare
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		return ip.Unmap().String()
	}
	return dns.CanonicalName(host)
}

func zoneLines(rrs []dns.RR, visible func(dns.RR) bool) []string {
	lines := []string{}
	for _, rr := range rrs {
		if rr.Header().Rrtype != dns.TypeOPT && visible(rr) {
			lines = append(lines, rr.String())
		}
	}
	return lines
}
