package consuldiff

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
)

// The names are few, so that requests often meet the results of earlier ones.
var (
	keyNames     = []string{"$ka", "$ka", "$ka", "$ka/b", "$ka/b", "$ka/", "$ka/b/c", "$kab", "$kb é"}
	keyPrefixes  = []string{"", "$k", "$ka", "$ka/", "$ka/b", "$kz"}
	serviceNames = []string{"web", "web", "Db_1"}
	serviceIDs   = []string{"web", "web", "Db_1", "web:2"}
	checkIDs     = []string{"service:web", "service:web", "service:web:1", "service:Db_1", "c1", "c1", "Disk.2"}
	otherNodes   = []string{"e1", "e1", "Db.example.com"}
	statuses     = []string{"passing", "passing", "warning", "critical"}
)

type object = map[string]any

// A generator makes random requests. No request makes a server open a connection or depends on the
// time: all checks are TTL checks, and all periods are zero or outlast the sequence.
type generator struct {
	*rand.Rand
	sessions int // the number of sessions that have a name
}

// generate returns the sequence of a seed. Consecutive seeds concentrate on different routes.
func generate(seed uint64, steps int) []string {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0))}
	mixes := [][]func() string{
		{g.kv, g.kv, g.txn},
		{g.kv, g.lock, g.lock, g.txn, g.session},
		{g.agentWrite, g.agentWrite, g.agentRead, g.lookup},
		{g.catalogWrite, g.lookup},
		{g.agentWrite, g.agentWrite, g.catalogWrite, g.session, g.lock, g.lookup},
		{g.agentWrite, g.catalogWrite, g.filteredLookup, g.filteredLookup, g.filteredLookup, g.uncleanRead},
	}
	return g.sequence(steps, mixes[seed%uint64(len(mixes))])
}

func (g *generator) sequence(steps int, mix []func() string) []string {
	sequence := make([]string, steps)
	for i := range sequence {
		sequence[i] = pick(g, mix...)()
	}
	return sequence
}

func pick[T any](g *generator, from ...T) T { return from[g.IntN(len(from))] }

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

// maybe sets a field to one of the values, once in n calls.
func (g *generator) maybe(n int, o object, field string, values ...any) {
	if g.oneIn(n) {
		o[field] = pick(g, values...)
	}
}

// query returns a query string that has each of the parameters once in n calls. Alternatives are
// separated by "|".
func (g *generator) query(n int, parameters ...string) string {
	var chosen []string
	for _, p := range parameters {
		if g.oneIn(n) {
			chosen = append(chosen, pick(g, strings.Split(p, "|")...))
		}
	}
	if len(chosen) == 0 {
		return ""
	}
	return "?" + strings.Join(chosen, "&")
}

func encode(v any) string {
	var text strings.Builder
	e := json.NewEncoder(&text)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		panic(err)
	}
	return strings.TrimSpace(text.String())
}

func escape(key string) string { return (&url.URL{Path: key}).EscapedPath() }

func (g *generator) key() string { return escape(pick(g, keyNames...)) }

func (g *generator) value() string { return pick(g, "", " x", " x", " y") }

// index returns an index for a check-and-set of an escaped key.
func (g *generator) index(key string) string {
	return pick(g, "$index("+key+")", "$index("+key+")", "0", "999999999")
}

func (g *generator) kv() string {
	key, prefix := g.key(), pick(g, keyPrefixes...)
	switch g.IntN(12) {
	case 0, 1, 2, 3, 4:
		return "PUT kv/" + key + g.query(3, "flags=0|flags=7|flags=18446744073709551615", "cas="+g.index(key)) + g.value()
	case 5:
		return "DELETE kv/" + key + g.query(2, "cas="+g.index(key))
	case 6:
		return "DELETE kv/" + prefix + "?recurse"
	case 7, 8:
		return "GET kv/" + key + g.query(3, "raw", "stale|consistent")
	case 9:
		return "GET kv/" + prefix + "?recurse"
	default:
		return "GET kv/" + prefix + "?keys" + pick(g, "", "&separator=/", "&separator=b")
	}
}

// sessionID returns one of the latest sessions, or rarely $s0, which does not exist.
func (g *generator) sessionID() string {
	if g.sessions == 0 || g.oneIn(20) {
		return "$s0"
	}
	return fmt.Sprint("$s", g.sessions-g.IntN(min(g.sessions, 3)))
}

func (g *generator) lock() string {
	if g.sessions == 0 {
		return g.createSession()
	}
	return "PUT kv/" + g.key() + pick(g, "?acquire=", "?acquire=", "?release=") + g.sessionID() + pick(g, "", "", "&flags=7") + g.value()
}

func (g *generator) createSession() string {
	s := object{"LockDelay": pick[any](g, "0s", "0s", "60s", 60)}
	g.maybe(2, s, "Name", "lock", "é")
	g.maybe(2, s, "Behavior", "release", "delete", "delete")
	g.maybe(3, s, "TTL", "1h", "900.0s", "24h", "")
	g.maybe(8, s, "Node", agentNode, "e1")
	switch check := pick(g, checkIDs...); g.IntN(10) {
	case 0:
		s[pick(g, "Checks", "NodeChecks")] = []string{}
	case 1:
		s["Checks"] = pick(g, []string{check}, []string{"serfHealth", check})
	case 2:
		s["NodeChecks"] = pick(g, []string{check}, []string{"serfHealth", check})
	case 3:
		s["ServiceChecks"] = []object{{"ID": check}}
	}
	g.sessions++
	return fmt.Sprintf("$s%d=PUT session/create %s", g.sessions, encode(s))
}

func (g *generator) session() string {
	switch g.IntN(8) {
	case 0, 1, 2:
		return g.createSession()
	case 3, 4:
		return "PUT session/destroy/" + g.sessionID()
	case 5:
		return "PUT session/renew/" + g.sessionID()
	case 6:
		return "GET session/info/" + g.sessionID()
	default:
		return "GET session/node/" + pick(g, agentNode, agentNode, "e1")
	}
}

func (g *generator) txn() string {
	verbs := []string{"set", "set", "set", "cas", "get", "get-tree", "delete", "delete-tree", "delete-cas", "check-index", "check-not-exists"}
	if g.sessions > 0 {
		verbs = append(verbs, "lock", "lock", "lock", "unlock", "check-session")
	}
	ops := make([]string, 1+g.IntN(4))
	for i := range ops {
		verb, key, fields := pick(g, verbs...), pick(g, keyNames...), ""
		switch verb {
		case "get-tree", "delete-tree":
			key = pick(g, keyPrefixes...)
		case "cas", "delete-cas", "check-index":
			fields = `,"Index":` + g.index(escape(key))
		case "lock", "unlock", "check-session":
			fields = `,"Session":"` + g.sessionID() + `"`
		}
		switch verb {
		case "set", "cas", "lock", "unlock":
			fields += pick(g, "", `,"Value":"eA=="`, `,"Value":"eA=="`, `,"Value":"AP8="`) + pick(g, "", "", `,"Flags":7`)
		}
		ops[i] = fmt.Sprintf(`{"KV":{"Verb":%q,"Key":%q%s}}`, verb, key, fields)
	}
	return "PUT txn [" + strings.Join(ops, ",") + "]"
}

// service returns the fields that the agent's and the catalog's definitions have in common.
func (g *generator) service(nameField string) object {
	s := object{nameField: pick(g, serviceNames...)}
	g.maybe(4, s, "ID", "web:2", "web:2", "web")
	if !g.oneIn(5) {
		s["Port"] = pick(g, 80, 8080)
	}
	g.maybe(2, s, "Address", "10.0.0.7", "fd00::7", "db.example.com", "http://10.0.0.7", "db.example.com:8080", "[fd00::7]", "unix:///run/db.sock", "two words")
	g.maybe(2, s, "Tags", []string{"v2", "a"}, []string{"a"}, []string{"A", "x=y z", "A"}, []string{"/internal/admin"}, []string{})
	g.maybe(3, s, "Meta", object{"env": "prod"}, object{"env": "", "Rack_1": "é"}, object{"path": "/metrics"}, object{"path": "metrics"}, object{})
	g.maybe(4, s, "Weights", object{"Passing": 5, "Warning": 2}, object{"Passing": 1, "Warning": 0}, object{"Passing": 100, "Warning": 10})
	g.maybe(8, s, "TaggedAddresses", object{"wan": object{"Address": "192.0.2.1", "Port": 443}})
	g.maybe(8, s, "EnableTagOverride", true)
	return s
}

func (g *generator) ttlCheck() object {
	c := object{"TTL": "1h"}
	if !g.oneIn(3) {
		c["Status"] = pick(g, statuses...)
	}
	g.maybe(3, c, "Name", "Is it up?")
	g.maybe(3, c, "Notes", "see the wiki")
	g.maybe(8, c, "DeregisterCriticalServiceAfter", "2h")
	return c
}

func (g *generator) agentWrite() string {
	service, check := pick(g, serviceIDs...), pick(g, checkIDs...)
	switch g.IntN(16) {
	case 0, 1, 2, 3, 4:
		s := g.service("Name")
		switch c := g.ttlCheck(); g.IntN(6) {
		case 0, 1, 2:
			s["Check"] = c
		case 3:
			s["Checks"] = []object{c, g.ttlCheck()}[:1+g.IntN(2)]
		case 4:
			c["CheckID"] = "c1"
			s["Check"] = c
		}
		return "PUT agent/service/register" + g.query(4, "replace-existing-checks=true") + " " + encode(s)
	case 5:
		return "PUT agent/service/deregister/" + service
	case 6, 7, 8:
		c := g.ttlCheck()
		c["Name"] = pick(g, "c1", "Disk.2")
		g.maybe(3, c, "ID", "c1", "Disk.2")
		g.maybe(2, c, "ServiceID", service)
		return "PUT agent/check/register " + encode(c)
	case 9:
		return "PUT agent/check/deregister/" + check
	case 10, 11:
		return "PUT agent/check/" + pick(g, "pass/", "warn/", "fail/") + check + g.query(2, "note=ok|note=a+b")
	case 12, 13:
		return "PUT agent/check/update/" + check + " " + encode(object{"Status": pick(g, statuses...), "Output": pick(g, "", "two\nlines")})
	case 14:
		return "PUT agent/service/maintenance/" + service + g.maintenance()
	default:
		return "PUT agent/maintenance" + g.maintenance()
	}
}

func (g *generator) maintenance() string {
	return pick(g, "?enable=true", "?enable=true&reason=upgrade", "?enable=false", "?enable=false")
}

func (g *generator) agentRead() string {
	return "GET agent/" + pick(g,
		"service/"+pick(g, serviceIDs...),
		"health/service/id/"+pick(g, serviceIDs...)+g.query(4, "format=text"),
		"health/service/name/"+pick(g, serviceNames...)+g.query(4, "format=text"),
		"services?filter=Port==80",
		"checks?filter=Status!=passing",
	)
}

func (g *generator) catalogWrite() string {
	r := object{"Node": pick(g, otherNodes...)}
	if g.oneIn(4) {
		switch g.IntN(3) {
		case 0:
			r["ServiceID"] = pick(g, serviceIDs...)
		case 1:
			r["CheckID"] = pick(g, checkIDs...)
		}
		return "PUT catalog/deregister " + encode(r)
	}
	r["Address"] = pick(g, "10.0.1.1", "10.0.1.1", "10.0.1.2", "db.example.com", "https://db.example.com/")
	g.maybe(3, r, "NodeMeta", object{"rack": "r1"}, object{"rack": "r2", "external-node": "true"})
	g.maybe(6, r, "TaggedAddresses", object{"wan": "192.0.2.2"})
	g.maybe(5, r, "SkipNodeUpdate", true)
	if !g.oneIn(3) {
		r["Service"] = g.service("Service")
	}
	check := func() object {
		c := object{"Name": pick(g, "c1", "Disk.2")}
		g.maybe(3, c, "CheckID", "service:web", "c1")
		g.maybe(2, c, "ServiceID", "web", "web", "Db_1")
		g.maybe(3, c, "Notes", "see the wiki")
		g.maybe(3, c, "Output", "ok")
		if !g.oneIn(4) {
			c["Status"] = pick(g, statuses...)
		}
		return c
	}
	switch g.IntN(4) {
	case 0:
		r["Check"] = check()
	case 1:
		r["Checks"] = []object{check(), check()}
	}
	return "PUT catalog/register " + encode(r)
}

func (g *generator) lookup() string {
	const tags, meta = "tag=a|tag=v2&tag=a|tag=V2", "node-meta=rack:r1"
	service, node := pick(g, "web", "web", "Db_1", "WEB", "none"), pick(g, agentNode, "e1", "Db.example.com", "E1")
	return "GET " + pick(g,
		"health/service/"+service+g.query(3, "passing", tags, meta),
		"health/service/"+service+"?filter="+pick(g, "Service.Port==80", "Checks.Status==warning", "a+in+Service.Tags"),
		"health/checks/"+service+g.query(4, meta),
		"health/node/"+node,
		"health/state/"+pick(g, statuses...)+g.query(4, meta),
		"catalog/service/"+service+g.query(3, tags, meta),
		"catalog/services"+g.query(2, meta),
		"catalog/nodes"+g.query(2, meta),
		"catalog/node/"+node,
		"catalog/node-services/"+node,
	)
}

// uncleanRead returns a read with a repeated slash or a dot segment in its path, or for another
// data centre.
func (g *generator) uncleanRead() string {
	if g.oneIn(4) {
		return "GET " + pick(g, "status/leader", "status/peers", "session/list", "kv/$ka", "catalog/nodes") + "?dc=other"
	}
	path, query, _ := strings.Cut(strings.TrimPrefix(g.lookup(), "GET "), "?")
	segments := strings.Split(path, "/")
	segments = slices.Insert(segments, g.IntN(len(segments)), pick(g, "", ".", "x/.."))
	return "GET " + strings.Join(segments, "/") + "?" + query
}
