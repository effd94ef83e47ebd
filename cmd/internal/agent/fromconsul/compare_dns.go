package fromconsul

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// resolvers compares the answers of both agents' DNS servers.
type resolvers struct {
	consul, muster resolver
	zones          []string        // Consul's; empty if it serves no DNS
	compared       map[string]bool // by name
}

func (s systems) newResolvers() (*resolvers, error) {
	r := &resolvers{compared: map[string]bool{}}
	config := s.self.DebugConfig
	if len(config.DNSAddrs) == 0 {
		return r, nil
	}
	if s.settings.DNS == "" {
		return nil, errors.New("the agent serves no DNS: restart it with --dns-listen 127.0.0.1:8601")
	}

	_, address, _ := strings.Cut(config.DNSAddrs[0], "://")
	r.consul = resolver{system: "Consul", address: address}
	r.muster = resolver{system: "Muster", address: s.settings.DNS}
	for _, zone := range []string{config.DNSDomain, config.DNSAltDomain} {
		if zone != "" {
			r.zones = append(r.zones, dns.CanonicalName(zone))
		}
	}
	return r, nil
}

func (r *resolvers) close() {
	r.consul.close()
	r.muster.close()
}

// dropUnservedZones reports the zones that Muster does not serve, and leaves them out from then on. The
// answers for such a zone may come from Consul, through --dns-forward.
func (r *resolvers) dropUnservedZones(ctx context.Context) (differences []string, _ error) {
	var served []string
	for _, zone := range r.zones {
		reply, err := r.muster.exchange(ctx, "dns-version."+zone, dns.TypeTXT)
		switch {
		case err != nil:
			return nil, err
		case len(reply.Answer) == 0:
			differences = append(differences, "zone "+zone+": only in Consul: set --dns-zone or --dns-alt-zone")
		default:
			served = append(served, zone)
		}
	}
	r.zones = served
	return differences, nil
}

// plainName matches the names that resolvers pass on.
var plainName = lazyregexp.New(`^([\w-]{1,63}\.)+$`)

// compareService compares the names of a service, of its tags and of its nodes.
func (r *resolvers) compareService(
	ctx context.Context, service string, instances map[string]instance,
) (differences []string, _ error) {
	names := []string{service + ".service."}
	for _, i := range instances {
		if i.isOnDeadNode() {
			continue
		}
		names = append(names, i.Node.Node+".node.")
		for _, tag := range i.Service.Tags {
			names = append(names, tag+"."+names[0])
		}
	}

	for _, relative := range distinct(names) {
		types := []uint16{dns.TypeA, dns.TypeAAAA}
		if strings.HasSuffix(relative, ".service.") {
			types = append(types, dns.TypeSRV)
		}
		for _, zone := range r.zones {
			name := strings.ToLower(relative + zone)
			if _, valid := dns.IsDomainName(name); !valid || !plainName.MatchString(name) || r.compared[name] {
				continue
			}
			r.compared[name] = true
			lines, err := r.compareName(ctx, name, types)
			if err != nil {
				return nil, err
			}
			differences = append(differences, lines...)
		}
	}
	return differences, nil
}

func (r *resolvers) compareName(ctx context.Context, name string, types []uint16) (differences []string, _ error) {
	for _, qtype := range types {
		theirs, err := r.consul.lookUp(ctx, name, qtype)
		if err != nil {
			return nil, err
		}
		ours, err := r.muster.lookUp(ctx, name, qtype)
		if err != nil {
			return nil, err
		}

		if !agree(theirs, ours) {
			differences = append(differences, describe(fmt.Sprint(name, " ", dns.Type(qtype)), theirs, ours))
		}
	}
	return differences, nil
}

// agree compares two sorted answers. Muster returns a sample of a large service, and both systems cut off
// what does not fit in a message.
func agree(theirs, ours []string) bool {
	const mayBeCutOff = 200
	if len(ours) < answer.DefaultMaxAnswers {
		return slices.Equal(theirs, ours)
	}
	isExtra := func(record string) bool { return !slices.Contains(theirs, record) }
	return len(theirs) >= mayBeCutOff || !slices.ContainsFunc(ours, isExtra)
}
