package consuldiff

import (
	"cmp"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

// rules returns the allowed differences.
func rules() []*rule {
	return slices.Concat(generalRules(), keyRules(), agentRules(), catalogRules())
}

// controlRules returns the differences between two instances of Consul.
func controlRules() []*rule {
	const port = `"?(127.0.0.1:)?\d{5}"?|absent`
	return []*rule{
		{where: `GET status/.*|.*\.[Pp]ort`, consul: port, muster: port},
		// An agent rewrites its services in the catalog at random times.
		{where: `GET (catalog|health)/.*[Ii]ndex`},
		indexInError(),
	}
}

// A condition decides about a difference, given the requests of the sequence so far.
type condition func(d difference, sent []string) bool

// request returns a condition that holds if the request matches a pattern.
func request(pattern string) condition {
	re := regexp.MustCompile(pattern)
	return func(d difference, _ []string) bool { return re.MatchString(d.request) }
}

// after returns a condition that holds if a request of the sequence has matched a pattern.
func after(pattern string) condition {
	re := regexp.MustCompile(pattern)
	return func(_ difference, sent []string) bool { return slices.ContainsFunc(sent, re.MatchString) }
}

// Programs match the beginnings of these messages.
var matchedMessage = regexp.MustCompile(`^(invalid session|Invalid Session TTL|Session id '.*' not found)`)

func generalRules() []*rule {
	return []*rule{
		{row: "error messages", where: `.* error`, when: func(d difference, _ []string) bool {
			return strings.HasPrefix(d.muster, matchedMessage.FindString(d.consul))
		}},
		{row: "error messages", where: `GET nothing/here type`, consul: absent},
		{row: "invalid requests", where: `.* status`, consul: `(404|500) .*`, muster: `400 a name is missing .*`},
		{row: "invalid requests", where: `GET .* status`, consul: `500 Failed to create boolean expression .*`, muster: `400 filter: .*`},
		{row: "invalid requests", where: `PUT catalog/\w+ status`, consul: `500 .*`, muster: `400 .*`},
		{row: "invalid requests", where: `\w+ kv status`, consul: `500 strconv.*`, muster: `400 (cas|flags): .*`},
		{row: "invalid requests", where: `GET health/state status`, muster: `400 .*`, when: request(`/(fine|unknown)$`)},
		{row: "invalid requests", where: `GET .* index`, muster: "zero", when: request(`session/info/x$|dc=other`)},
		{row: "routes that are left out", where: `.* status`, muster: `501 .+`, when: request(`^GET (query|event|coordinate|health/connect)|^PUT txn \[\{"Node"`)},
		// No rule may allow an index that falls, or that stays although the result is new.
		{row: "`X-Consul-Index`", where: `GET .* index`, consul: "rose", muster: "stayed"},
		{row: "`X-Consul-Index`", where: `GET (session|catalog|health)/.* index`, consul: "stayed", muster: "rose( with a new result)?"},
		{row: "`X-Consul-Index`", where: `GET kv index`, consul: "stayed", muster: "rose( with a new result)?", when: after(`^DELETE kv/[^?]+\?recurse`)},
		{row: "`X-Consul-Index`", where: `GET .* index`, consul: "fell", muster: "stayed|rose( with a new result)?"},
		{row: "content types", where: `GET kv type|GET agent/health/.* type`, muster: "text/plain", when: request(`[?&](raw|format=text)`)},
	}
}

var number = regexp.MustCompile(`\d+`)

// indexInError allows the index in the error of a transaction's failed index check to differ.
func indexInError() *rule {
	return &rule{row: "error messages", where: `PUT txn body.Errors\[\].What`, consul: `.*current modify index.*`, when: func(d difference, _ []string) bool {
		return number.ReplaceAllString(d.consul, "N") == number.ReplaceAllString(d.muster, "N")
	}}
}

func keyRules() []*rule {
	return []*rule{
		indexInError(),
		{row: "indexes of keys", where: `PUT txn body.Results\[\].KV.(Create|Modify)Index`, when: request(`"Verb":"(set|cas|lock)".*"Verb":"delete`)},
		{row: "indexes of keys", where: `(GET kv|PUT txn) .*CreateIndex`, when: after(`"Verb":"delete.*"Verb":"(set|cas|lock)"`)},
		{row: "indexes of keys", where: `PUT txn body.Results\[\].KV.ModifyIndex`, consul: `\d+ > \d+`, muster: `\d+ [=<] \d+`, when: request(`"Verb":"(set|cas|lock)"`)},
		{row: "`LockIndex`", where: `(GET kv|PUT txn) .*LockIndex`, when: func(d difference, sent []string) bool {
			return parseIndex(d.consul) < parseIndex(d.muster) && overwroteLock(d, sent)
		}},
		{row: "`LockIndex`", where: `(GET kv|PUT txn) .*ModifyIndex`, when: overwroteLock, diverges: true},
		{
			row: "`LockIndex`", where: `PUT txn (status|body.Errors\[\])`, consul: `.*(index is stale|current modify index).*`, diverges: true,
			when: func(d difference, sent []string) bool {
				return slices.ContainsFunc(keyNames, func(key string) bool {
					return strings.Contains(d.request, `"set","Key":"`+key+`"`) && overwroteLock(difference{item: key}, sent)
				})
			},
		},
		{row: "slashes in keys", where: `GET kv status`, consul: `301 .*`},
		{row: "slashes in keys", where: `PUT kv status`, consul: `301 .*`, diverges: true},
		{row: "slashes in keys", where: `PUT txn status`, muster: `409 .*must not begin with a '/'.*`, diverges: true},
		{row: "`recurse=false`", where: `GET kv status`, when: request(`recurse=false`)},
		{row: "transactions", where: `PUT txn status`, consul: `409 .*unknown KV verb .*`, muster: `200 .*`, when: request(`get-or-empty`)},
	}
}

// overwroteLock reports whether the sequence has locked the key, and has then written it without a
// session.
func overwroteLock(d difference, sent []string) bool {
	key := strings.TrimRight(d.item, "'")
	path, quoted := regexp.QuoteMeta(escape(key)), regexp.QuoteMeta(key)
	return regexp.MustCompile(`(?ms)(^PUT kv/` + path + `\?acquire|"lock","Key":"` + quoted + `").*` +
		`(^PUT kv/` + path + `( |$|\?flags|\?cas)|"(set|cas)","Key":"` + quoted + `")`).MatchString(strings.Join(sent, "\n"))
}

func agentRules() []*rule {
	return []*rule{
		{row: "unknown IDs", where: `PUT agent/check/(pass|warn|fail|update|register) status`, consul: `500 (CheckID .* does not have associated TTL|ServiceID .* does not exist)`, muster: `404 Unknown .*`},
		{row: "unknown IDs", where: `PUT agent/(check|service)/deregister status`, consul: `200 `, muster: `404 Unknown .*`},
		{row: "writes by GET", where: `GET agent/check/pass status`, consul: `405 .*`, muster: `200 `, diverges: true},
		{row: "definitions that only Muster accepts", where: `PUT agent/service/register status`, consul: `400 Invalid (Service Meta|Weights: Passing must be greater than 0).*`, muster: `200 `, diverges: true},
		{row: "definitions that only Consul accepts", where: `PUT agent/service/register status`, muster: `400 .*`, when: request(`"Port":70000|"Connect"`), diverges: true},
		{row: "check IDs", where: `PUT agent/(service|check)/register status`, consul: `200 `, muster: `400 CheckID .* belongs to .*`, diverges: true},
		{row: "definitions that only Muster accepts", where: `PUT agent/check/register status`, consul: `400 Missing check name`, muster: `200 `, diverges: true},
		{row: "output of checks", where: `GET health/.*Output`, when: func(d difference, sent []string) bool {
			return slices.Contains(sent, sameStatus+strings.Fields(d.item)[1]) // the item is NODE CHECK
		}},
		{row: "service maintenance", where: `GET agent/checks body\[\]|GET health/.*\[\]`, item: `(h1 )?_service_maintenance:.*`, consul: absent, when: after(`replace-existing-checks`), diverges: true},
		{row: "fields of checks", where: `GET health/checks body\[\]`, when: renamedService},
		{row: "`Datacenter`", where: `GET agent/.*\.Datacenter`, consul: absent, muster: `"dc1"`},
		{row: "`ContentHash`", where: `GET agent/service body.ContentHash`, muster: `"[0-9a-f]+"`},
		{row: "fields of checks", where: `GET agent/health/.*Checks\[\].Definition.\w+`, consul: `""|"0s"|null|false`, muster: absent},
		{row: "renamed services", where: `GET (agent|health)/.*\.Name`, consul: `"Service '\w+' check"`, muster: `"Service '\w+' check"`, when: renamedService},
		{row: "renamed services", where: `GET (agent/checks|health/\w+) .*\.(Status|Output)`, when: renamedService, diverges: true},
		{row: "renamed services", where: `GET session/list body\[\]`, consul: `.*"(service:\w+|c1|Disk.2).*`, muster: absent, when: renamedService, diverges: true},
		{row: "empty values", where: `GET agent/health/.*Checks\[\].ServiceTags`, consul: `null`, muster: `\[\]`},
		{row: "fields of checks", where: `GET agent/health/.*Checks\[\].Type`, consul: `""`},
		{row: "fields of checks", where: `GET (agent|health)/.*Service(Name|Tags(\[\]| order)?)`, when: registeredAgain},
	}
}

// registeredAgain reports whether the sequence has registered a service after some check, so that
// the check may have outlived the service's name or tags.
func registeredAgain(_ difference, sent []string) bool {
	return checkThenService.MatchString(strings.Join(sent, "\n"))
}

var checkThenService = regexp.MustCompile(`(?s)("Checks?":|agent/check/register|agent/service/maintenance).*\nPUT (agent/service|catalog)/register`)

// renamedService reports whether the sequence has registered one service ID under two names.
func renamedService(_ difference, sent []string) bool {
	names := map[string]string{}
	for _, request := range sent {
		var r struct {
			ID, Name, Node string
			Service        struct{ ID, Service string }
		}
		_, path, body := split(request)
		if !strings.HasPrefix(path, "agent/service/register") && path != "catalog/register" || json.Unmarshal([]byte(body), &r) != nil {
			continue
		}
		name := cmp.Or(r.Service.Service, r.Name)
		id := r.Node + " " + cmp.Or(r.Service.ID, r.ID, name)
		if names[id] != "" && names[id] != name {
			return true
		}
		names[id] = name
	}
	return false
}

func catalogRules() []*rule {
	return []*rule{
		{row: "empty values", where: `GET (catalog|health)/.*(Meta|TaggedAddresses)`, consul: `null`, muster: `\{\}`},
		{row: "empty values", where: `GET catalog/node-services body.Services`, consul: `null`, muster: `\[\]`},
		{row: "empty values", where: `GET catalog/services body\[\]\[\]`, consul: `""`, muster: absent},
		{row: "fields of the mesh", where: `GET (catalog|health)/.*Proxy\.(Expose|MeshGateway)`, consul: `\{\}`, muster: absent},
		{row: "fields of the mesh", where: `GET .*Meta.consul-network-segment`, consul: `""`, muster: absent},
		{row: "members", where: `GET agent/members (index|body\[\].(Port|Tags.\w+))`},
		{row: "members", where: `GET status/(leader body|peers body\[\])`, muster: `"127.0.0.1:\d+"|absent`},
		{row: "catalog writes", where: `PUT catalog/register status`, muster: `400 .*(specify its Address|invalid status|belongs to an agent).*`, diverges: true},
		{row: "node addresses", where: `GET .*TaggedAddresses.(lan|wan)_ipv4`, consul: `"127.0.0.1"`, muster: absent},
		{row: "node addresses", where: `GET .*TaggedAddresses.wan`, consul: `"127.0.0.1"`, muster: `"192.0.2.1"`},
		{row: "weights", where: `GET (catalog|health)/.*Weights.Passing`, consul: `1`, muster: `100`},
		{row: "weights", where: `GET (catalog|health)/.*Weights.Warning`, consul: `1`, muster: `10`},
		{row: "indexes in the catalog", where: `GET (catalog|health)/.*Index`, muster: `\d+ . \d+`},
		{row: "the service `consul`", where: `GET .*`, item: `(h1 )?consul( consul)?`},
		{row: "services without checks", where: `GET health/\w+ body(\[\].Checks)?\[\]`, consul: absent, muster: `.*"Name":"Service '[^']+' check".*"Status":"passing","Type":""\}`},
	}
}
