package balance

import (
	"context"
	"strings"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// parseHost parses a URL's host as DNS does, and reports whether it names a service or an instance.
func (b *Balancer) parseHost(ctx context.Context, host, scheme string) (Target, bool) {
	rel, inZone := strings.CutSuffix(strings.TrimSuffix(strings.ToLower(host), "."), b.suffix)
	if !inZone {
		return Target{}, false
	}
	rest, dc, _ := dnsname.CutDC(rel)
	if rest == "" { // a single label can only be an alias
		rest, dc = rel, ""
	}
	name := dnsname.Parse(rest)
	if name.Kind == dnsname.ZonePort { // Consul's _web._TAG
		rest += ".service"
		name = dnsname.Parse(rest)
	}
	t := Target{NS: name.NS, Service: name.StoredService(), Port: scheme, DC: dc}
	switch {
	case name.Kind == dnsname.Service, name.Kind == dnsname.Instance:
	case (name.Kind == dnsname.Port || name.Kind == dnsname.PortInstance) && name.Proto == "tcp":
		t.Port, t.ports = name.Port, namedPort
	default:
		return Target{}, false
	}
	if len(name.Filters) > 0 || name.ID != "" || name.Consul {
		t.host = rest
	}
	if name.Alias != "" {
		holder, ok := b.lookupAlias(ctx, name.Alias, dc)
		if filtered, may := name.FilteredAlias(); may && !ok {
			holder, ok = b.lookupAlias(ctx, filtered.Alias, dc)
			t.host = strings.TrimSuffix(rest, filtered.Alias) + holder.Name + ".svc"
		}
		t.NS, t.Service = holder.NS, holder.Name
		return t, ok
	}
	_, _, err := registry.ParseService(t.Service + "." + t.NS)
	return t, err == nil
}
