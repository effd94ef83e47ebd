package consuldiff

import (
	"net/url"
	"strconv"
	"strings"
)

// selectors holds the fields that a route's filter may name, by their kind. It leaves out those
// whose values differ by design, such as default weights.
type selectors struct{ texts, numbers, flags, collections []string }

// under returns s with a prefix before each field.
func (s selectors) under(prefix string) (out selectors) {
	add := func(fields []string) (all []string) {
		for _, f := range fields {
			all = append(all, prefix+f)
		}
		return all
	}
	return selectors{add(s.texts), add(s.numbers), add(s.flags), add(s.collections)}
}

func (s selectors) and(o selectors) selectors {
	return selectors{append(s.texts, o.texts...), append(s.numbers, o.numbers...), append(s.flags, o.flags...), append(s.collections, o.collections...)}
}

func serviceSelectors() selectors {
	return selectors{
		texts: []string{
			"ID", "Address", "Kind", "Meta.env", "Meta.path", `Meta["Rack_1"]`, "TaggedAddresses.wan.Address", "TaggedAddresses.lan_ipv4.Address",
			"Proxy.DestinationServiceName", "Proxy.MeshGateway.Mode", "Proxy.Upstreams.DestinationName",
		},
		numbers:     []string{"Port", "TaggedAddresses.wan.Port", "Proxy.LocalServicePort", "Proxy.Upstreams.LocalBindPort"},
		flags:       []string{"EnableTagOverride", "Connect.Native"},
		collections: []string{"Tags", "Tags", "Meta", "TaggedAddresses", "Proxy.Upstreams"},
	}
}

// filteredLookup returns a read with a random filter.
func (g *generator) filteredLookup() string {
	node := selectors{texts: []string{"Node", "Address", "Datacenter"}}
	check := selectors{texts: []string{"CheckID", "Status", "Notes", "Node"}}
	service := pick(g, serviceNames...)
	routes := []struct {
		path   string
		fields selectors
	}{
		{"health/service/" + service, serviceSelectors().under("Service.").and(node.under("Node.")).and(selectors{texts: []string{"Node.Meta.rack"}})},
		{"health/service/" + service, selectors{texts: []string{"Checks.Notes"}, collections: []string{"Service.Tags"}}},
		{"catalog/service/" + service, serviceSelectors().under("Service").and(node).and(selectors{texts: []string{"NodeMeta.rack"}})},
		{"catalog/node/" + pick(g, agentNode, "e1"), serviceSelectors()},
		{"catalog/nodes", node.and(selectors{texts: []string{"Meta.rack"}})},
		{"health/state/any", check},
		{"agent/services", selectors{texts: []string{"ID", "Service", "Meta.path", "TaggedAddresses.wan.Address"}, numbers: []string{"Port"}, collections: []string{"Tags", "Meta"}}},
		{"agent/checks", check},
	}
	route := pick(g, routes...)
	return "GET " + route.path + "?filter=" + url.QueryEscape(g.expression(route.fields, 2))
}

func (g *generator) expression(fields selectors, depth int) string {
	switch n := g.IntN(8); {
	case depth == 0 || n > 3:
		return g.comparison(fields)
	case n == 0:
		return "not (" + g.expression(fields, depth-1) + ")"
	}
	return g.expression(fields, depth-1) + pick(g, " and ", " or ") + g.expression(fields, depth-1)
}

func (g *generator) comparison(fields selectors) string {
	value := pick(g, "", "a", "prod", "/metrics", "metrics", "/internal/admin", "web", "wan", "env", "r1", "passing", "10.0.0.7", "192.0.2.1", "see the wiki", "x=y z")
	switch {
	case g.oneIn(4):
		value = "`" + value + "`"
	case g.oneIn(3) || value == "" || strings.ContainsAny(value, "/. "):
		value = strconv.Quote(value)
	}
	membership := func(field string) string {
		return pick(g, value+" in "+field, value+" not in "+field, field+" contains "+value, field+" not contains "+value)
	}
	equality := pick(g, " == ", "!=")
	switch n := g.IntN(8); {
	case n == 0 && len(fields.numbers) > 0:
		return pick(g, fields.numbers...) + equality + pick(g, "0", "80", `"443"`, "8080")
	case n == 1 && len(fields.flags) > 0:
		return pick(g, fields.flags...) + equality + pick(g, "true", `"false"`)
	case n <= 3 && len(fields.collections) > 0:
		if field := pick(g, fields.collections...); !g.oneIn(3) && !strings.HasSuffix(field, "Upstreams") {
			return membership(field)
		}
		return pick(g, fields.collections...) + pick(g, " is empty", " is not empty")
	}
	field := pick(g, fields.texts...)
	return pick(g, field+equality+value, field+equality+value, membership(field), field+pick(g, " matches ", " not matches ")+pick(g, value, `"^/"`, "`^1\\d`"))
}
