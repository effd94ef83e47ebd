package dnsserver

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/internal/testutil/registrytest"
)

const zone = ".muster.internal."

// names maps each existing DNS name to its addresses. Empty non-terminals also exist (RFC 8020).
type names map[string][]string

// add adds a name with zero or more addresses.
func (n names) add(name string, addrs ...string) {
	n[name+zone] = append(n[name+zone], addrs...)
	for _, rest, ok := strings.Cut(name, "."); ok; _, rest, ok = strings.Cut(rest, ".") {
		n[rest+zone] = append(n[rest+zone], []string{}...)
	}
}

// listener holds an instance's address, host and optional tag.
type listener struct{ addr, host, tag string }

// dnsModel models the registered instances and the services' aliases.
type dnsModel struct {
	instances map[registry.Ref]listener
	sick      map[registry.Ref]bool
	aliases   map[registry.Ref]string
}

func (m *dnsModel) names() names {
	n := names{}
	for _, always := range []string{"svc", "service", "node"} {
		n.add(always)
	}
	services := map[registry.Ref][]string{}
	for ref := range m.aliases {
		services[ref] = nil
	}
	for ref, at := range m.instances {
		service := registry.Ref{NS: ref.NS, Svc: ref.Svc}
		n.add(at.host+".node", at.addr) // a node's name resolves even if the instance is unhealthy
		well := []string{at.addr}
		if m.sick[ref] {
			well = nil
		}
		services[service] = append(services[service], well...)
		n.add(ref.ID+"."+ref.Svc+"."+ref.NS+".svc", well...)
		if at.tag != "" {
			n.add(at.tag+".tag."+ref.Svc+"."+ref.NS+".svc", well...)
		}
		if at.tag != "" && ref.NS == registry.DefaultNamespace {
			n.add(at.tag+".tag."+ref.Svc+".svc", well...)
		}
	}
	for s, addrs := range services {
		n.add(s.Svc+"."+s.NS+".svc", addrs...)
		if s.NS == registry.DefaultNamespace {
			n.add(s.Svc+".svc", addrs...)
		}
		if alias := m.aliases[s]; alias != "" {
			n.add(alias, addrs...)
		}
	}
	return n
}

// at returns the PTR targets of an address. If several instances have the address and all run on
// one host, the target is that host's name. Otherwise the targets are the names of the instances.
func (m *dnsModel) at(addr string) (targets []string) {
	hosts := map[string]bool{}
	for ref, l := range m.instances {
		if l.addr == addr {
			targets = append(targets, ref.ID+"."+ref.Svc+"."+ref.NS+".svc"+zone)
			hosts[l.host] = true
		}
	}
	if len(targets) > 1 && len(hosts) == 1 {
		return []string{slices.Collect(maps.Keys(hosts))[0] + ".node" + zone}
	}
	slices.Sort(targets)
	return targets
}

// queriedNames lists the names that the test queries as they appear and disappear.
var queriedNames = []string{
	"web.svc", "api.svc", "web.default.svc", "api.shop.svc", "shop.svc", "a.web.default.svc", "b.api.shop.svc", "h0.node", "h1.node",
	"pay", "pay.eu", "eu", "x.pay.eu", "web.service", "nothing.svc",
	"blue.tag.web.svc", "tag.web.svc", "green.tag.api.shop.svc",
}

func playNames(store *registrytest.Store) modeltest.Play {
	return func(t *testing.T, h *modeltest.History) error {
		cat := store.Begin(t, nil)
		r := newTestResponder(t, cat, false)
		m := &dnsModel{
			instances: map[registry.Ref]listener{}, sick: map[registry.Ref]bool{}, aliases: map[registry.Ref]string{},
		}
		for s, more := h.Next(); more; s, more = h.Next() {
			ref := registry.Ref{
				NS:  []string{"default", "shop"}[s[1]&1],
				Svc: []string{"web", "api"}[s[1]>>1&1], ID: string('a' + rune(s[1]>>2&1)),
			}
			service := registry.Ref{NS: ref.NS, Svc: ref.Svc}
			switch s[0] % 14 {
			case 0, 1:
				l := listener{addr: fmt.Sprint("10.0.0.", s[2]>>1&7), host: fmt.Sprint("h", s[2]&1), tag: []string{"", "blue", "green", ""}[s[3]&3]}
				h.Logf("register %v: %v", ref, l)
				m.instances[ref] = l
				key, value := registrytest.Registered(registry.Instance{
					ID: ref.ID, NS: ref.NS, Svc: ref.Svc, Node: l.host, Tags: strings.Fields(l.tag),
					Endpoints: []registry.Endpoint{{Addr: l.addr, Port: 80}},
				})
				store.Write(map[string][]byte{key: value})
			case 2, 3:
				h.Logf("deregister %v", ref)
				delete(m.instances, ref)
				delete(m.sick, ref)
				store.Write(map[string][]byte{ref.InstanceKey(): nil, ref.HealthKey(): nil})
			case 4:
				if _, exists := m.instances[ref]; !exists {
					continue
				}
				h.Logf("%v is sick: %v", ref, !m.sick[ref])
				var value []byte
				if m.sick[ref] = !m.sick[ref]; m.sick[ref] {
					value = (&registry.Health{Status: registry.StatusCritical}).Encode()
				}
				store.Write(map[string][]byte{ref.HealthKey(): value})
			case 5:
				alias := []string{"", "pay", "pay.eu", "x.pay.eu"}[s[2]&3]
				for other, has := range m.aliases {
					if has == alias && other != service {
						alias = "" // conflicting aliases are covered by another test
					}
				}
				h.Logf("%v has the other name %q", service, alias)
				var value []byte
				delete(m.aliases, service)
				if alias != "" {
					m.aliases[service] = alias
					value = (&registry.Service{NS: ref.NS, Name: ref.Svc, Aliases: []string{alias}}).Encode()
				}
				store.Write(map[string][]byte{registry.ServiceKey(ref.NS, ref.Svc): value})
			case 6, 7:
				addr := byte(s[1] & 7)
				h.Logf("ask who is at 10.0.0.%d", addr)
				if err := m.reverse(addr, r.ask(t, packed(t, fmt.Sprintf("%d.0.0.10.in-addr.arpa.", addr), dns.TypePTR))); err != nil {
					return err
				}
			default:
				name := queriedNames[int(s[1])%len(queriedNames)] + zone
				h.Logf("ask for %s", name)
				if err := m.check(name, r.ask(t, packed(t, name, dns.TypeA))); err != nil {
					return err
				}
			}
		}
		return nil
	}
}

func (m *dnsModel) reverse(addr byte, reply *dns.Msg) error {
	var got []string
	for _, rr := range reply.Answer {
		if p, ok := rr.(*dns.PTR); ok {
			got = append(got, p.Ptr)
		}
	}
	slices.Sort(got)
	if want := m.at(fmt.Sprint("10.0.0.", addr)); !slices.Equal(got, want) || (len(want) > 0) != (reply.Rcode == dns.RcodeSuccess) {
		return fmt.Errorf("%s %q, want %q", dns.RcodeToString[reply.Rcode], got, want)
	}
	return nil
}

func (m *dnsModel) check(name string, reply *dns.Msg) error {
	all := m.names()
	if at, ok := strings.CutSuffix(name, ".service"+zone); ok { // Consul's form of the same name
		all[name] = all[at+".svc"+zone]
		if _, exists := all[at+".svc"+zone]; !exists {
			delete(all, name)
		}
	}
	want, exists := all[name]
	var got []string
	for _, rr := range reply.Answer {
		if a, ok := rr.(*dns.A); ok {
			got = append(got, a.A.String())
		}
	}
	slices.Sort(got)
	want = slices.Compact(slices.Sorted(slices.Values(want)))
	if !slices.Equal(got, want) || exists != (reply.Rcode == dns.RcodeSuccess) {
		return fmt.Errorf("%s: %s %q, want %q, and that it exists: %v\n%v", name, dns.RcodeToString[reply.Rcode], got, want, exists, slices.Sorted(maps.Keys(all)))
	}
	return nil
}

func TestAnswersMatchTheModel(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 150, Runs: 40}, playNames(registrytest.Open(t)), simbug.DenialStands, simbug.NamespaceDenied, simbug.LastAnswerStands)
}
