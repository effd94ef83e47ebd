package consuldiff

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// absent stands for a field or an element that only the other side has.
const absent = "absent"

// A difference is one value in which two responses differ.
type difference struct {
	request string
	// field is "status", "type", "index", "error" or "text" for a body that is not JSON, or a path
	// in the body such as "body[].Service.Tags".
	field string
	// item names the innermost element of a list or map that contains the field.
	item           string
	consul, muster string
}

func (d difference) String() string {
	return fmt.Sprintf("%s %s\n\tConsul: %.400s\n\tMuster: %.400s", d.field, d.item, oneLine(d.consul), oneLine(d.muster))
}

func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }

var routePattern = regexp.MustCompile(`^\w+ (kv|txn|agent/health/service/\w+|agent/(check/\w+|service/(register|deregister|maintenance))|[\w-]+(/[\w-]+)?)`)

// route returns the request's method and path, without names and parameters.
func (d difference) route() string {
	method, target, _ := split(d.request)
	if target, _, _ = strings.Cut(target, "?"); !strings.HasPrefix(target, "kv/") {
		target = path.Clean("/" + target)[1:]
	}
	return routePattern.FindString(method + " " + target)
}

// kind groups the differences that probably have one cause, so that only the first is reported.
func (d difference) kind() string {
	if d.field == "status" || d.field == "index" {
		return fmt.Sprintf("%s %s %.20s %.20s", d.route(), d.field, d.consul, d.muster)
	}
	return fmt.Sprint(d.route(), " ", d.field, " ", d.consul == absent, " ", d.muster == absent)
}

// A pair holds the values of one index in Consul and in Muster.
type pair [2]uint64

// A reading is the last response to a GET request.
type reading struct {
	index pair
	body  string // Muster's
}

// memory holds the indexes of a sequence's earlier responses.
type memory struct {
	indexes  map[string][]pair  // by the scope within which their order must agree
	readings map[string]reading // by request
}

func (m memory) clone() memory { return memory{maps.Clone(m.indexes), maps.Clone(m.readings)} }

// A comparison collects the differences between two responses to a request.
type comparison struct {
	memory
	request string
	found   []difference
}

func (c *comparison) differ(field, item, consul, muster string) {
	if consul != muster {
		c.found = append(c.found, difference{c.request, field, item, consul, muster})
	}
}

func (c *comparison) responses(consul, muster response) {
	if consul.status != muster.status {
		c.differ("status", "", fmt.Sprint(consul.status, " ", consul.body), fmt.Sprint(muster.status, " ", muster.body))
		return
	}
	c.differ("type", "", cmp.Or(consul.contentType, absent), cmp.Or(muster.contentType, absent))
	c.header(consul, muster)
	a, okA := decode(consul)
	b, okB := decode(muster)
	switch {
	case okA && okB:
		c.values("body", "", a, b)
	case consul.status >= http.StatusBadRequest:
		c.differ("error", "", consul.body, muster.body)
	default:
		c.differ("text", "", consul.body, muster.body)
	}
}

func decode(r response) (v any, ok bool) {
	d := json.NewDecoder(strings.NewReader(r.body))
	d.UseNumber()
	err := d.Decode(&v)
	return v, err == nil && r.contentType == "application/json"
}

// header compares how X-Consul-Index has moved since the last identical request.
func (c *comparison) header(consul, muster response) {
	now := pair{parseIndex(consul.index), parseIndex(muster.index)}
	if now[0] == 0 || now[1] == 0 {
		c.differ("index", "", presence(now[0]), presence(now[1]))
		return
	}
	if last, ok := c.readings[c.request]; ok {
		moves := [...]string{"fell", "stayed", "rose"}
		a, b := moves[1+cmp.Compare(now[0], last.index[0])], moves[1+cmp.Compare(now[1], last.index[1])]
		if a != b {
			if last.body != muster.body {
				b += " with a new result"
			}
			c.differ("index", "", a, b)
		}
	}
	c.readings[c.request] = reading{now, muster.body}
}

func parseIndex(text string) uint64 {
	n, _ := strconv.ParseUint(text, 10, 64) // a missing index counts as 0
	return n
}

func presence(index uint64) string {
	if index == 0 {
		return "zero"
	}
	return "set"
}

// order requires an index to compare with the earlier indexes of its scope as it does in Consul.
func (c *comparison) order(field, item string, now pair) {
	if now[0] == 0 || now[1] == 0 {
		c.differ(field, item, presence(now[0]), presence(now[1]))
		return
	}
	_, route, _ := split(difference{request: c.request}.route())
	scope, _, _ := strings.Cut(route, "/")
	switch scope {
	case "kv", "session":
	case "txn":
		scope = "kv"
	default:
		// An agent writes a service and its checks to Consul's catalog in random order.
		scope = difference{request: c.request}.route() + field[:strings.LastIndex(field, ".")] + item
	}
	seen := c.indexes[scope]
	if slices.Contains(seen, now) {
		return
	}
	for _, p := range seen {
		if a, b := cmp.Compare(now[0], p[0]), cmp.Compare(now[1], p[1]); a != b {
			const signs = "<=>"
			c.differ(field, item, fmt.Sprintf("%d %c %d", now[0], signs[a+1], p[0]), fmt.Sprintf("%d %c %d", now[1], signs[b+1], p[1]))
			return
		}
	}
	c.indexes[scope] = append(slices.Clip(seen), now)
}

// mapsByName matches the routes and fields of the JSON objects whose keys are names.
var mapsByName = regexp.MustCompile(`^GET (agent/services|agent/checks|catalog/services) body$|^GET catalog/node body.Services$`)

// randomOrder matches the routes and fields of the lists that Consul returns in random order.
var randomOrder = regexp.MustCompile(`^GET (session/\w+ body|agent/health/.*(body|Checks)|catalog/services body\[\])$`)

func (c *comparison) values(field, item string, consul, muster any) {
	where := difference{request: c.request}.route() + " " + field
	switch a := consul.(type) {
	case object:
		if b, ok := muster.(object); ok {
			if mapsByName.MatchString(where) {
				c.members(a, b, func(name string) (string, string) { return field + "[]", name })
			} else {
				c.members(a, b, func(name string) (string, string) { return field + "." + name, item })
			}
			return
		}
	case []any:
		if b, ok := muster.([]any); ok {
			// Consul fills the place of an instance that does not pass with the last one.
			swapped := where == "GET health/service body" && strings.Contains(c.request, "?passing")
			c.lists(field, item, a, b, swapped || randomOrder.MatchString(where))
			return
		}
	case json.Number:
		if b, ok := muster.(json.Number); ok && (strings.HasSuffix(field, ".CreateIndex") || strings.HasSuffix(field, ".ModifyIndex")) {
			c.order(field, item, pair{parseIndex(a.String()), parseIndex(b.String())})
			return
		}
	}
	c.differ(field, item, encode(consul), encode(muster))
}

// members compares two objects. The function locate returns the field and the item of a member.
func (c *comparison) members(consul, muster object, locate func(name string) (field, item string)) {
	both := maps.Clone(consul)
	maps.Copy(both, muster)
	for _, name := range slices.Sorted(maps.Keys(both)) {
		field, item := locate(name)
		a, inConsul := consul[name]
		b, inMuster := muster[name]
		switch {
		case !inConsul:
			c.differ(field, item, absent, encode(b))
		case !inMuster:
			c.differ(field, item, encode(a), absent)
		default:
			c.values(field, item, a, b)
		}
	}
}

// lists compares the elements that have the same identity, and then their order.
func (c *comparison) lists(field, item string, consul, muster []any, anyOrder bool) {
	a, namesA := byIdentity(consul)
	b, namesB := byIdentity(muster)
	c.members(a, b, func(name string) (string, string) {
		if strings.HasPrefix(name, `"`) {
			return field + "[]", item
		}
		return field + "[]", name
	})
	if !anyOrder {
		namesA = slices.DeleteFunc(namesA, func(name string) bool { return b[name] == nil })
		namesB = slices.DeleteFunc(namesB, func(name string) bool { return a[name] == nil })
		c.differ(field+" order", item, strings.Join(namesA, ", "), strings.Join(namesB, ", "))
	}
}

func byIdentity(list []any) (elements object, names []string) {
	elements = object{}
	for _, v := range list {
		name := identity(v)
		for elements[name] != nil {
			name += "'"
		}
		elements[name] = v
		names = append(names, name)
	}
	return elements, names
}

// identity returns the name of a list's element, such as its key or its node and ID.
func identity(v any) string {
	o, ok := v.(object)
	if !ok {
		return encode(v)
	}
	var parts []string
	for _, field := range []string{"KV", "Key", "OpIndex", "Node", "Service", "CheckID", "ServiceID", "ID"} {
		switch part := o[field].(type) {
		case object:
			parts = append(parts, identity(part))
		case json.Number:
			parts = append(parts, part.String())
		case string:
			if part != "" && part != someUUID {
				parts = append(parts, part)
			}
		}
	}
	return strings.Join(parts, " ")
}
