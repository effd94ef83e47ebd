package template

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// query is the argument of a function that reads the registry.
type query struct {
	tag, name, ns string
	statuses      []string
	near          string // the node to list first
	dc            string // empty unless the query names a data centre
	view          consulview.View
	remote        bool  // the field view is a replica of another data centre
	unavailable   error // why there is no view
}

var queryForm = lazyregexp.New(`^([^?@~|]*)(?:\?([\w=&-]+))?(?:@([\w.-]+))?(?:~([\w.-]+))?(?:\|([a-z, ]*))?$`)

// query parses the argument of a function. It leaves a tag in the query's name, because the names
// of nodes contain dots.
func (p *pass) query(text string) (q query, err error) {
	m := queryForm.FindStringSubmatch(text)
	if m == nil {
		return q, fmt.Errorf("%q is not of the form [TAG.]NAME[?ns=NAMESPACE][@DC][~NODE][|STATUS,...]", text)
	}
	q = query{name: m[1], dc: strings.ToLower(m[3]), near: m[4]}
	if q.ns, err = parseParameters(m[2]); err != nil {
		return q, err
	}
	if q.near == "_agent" {
		q.near = p.w.cfg.Node
	}
	q.statuses = strings.FieldsFunc(cmp.Or(m[5], consulview.Passing), func(r rune) bool { return r == ',' || r == ' ' })
	for _, s := range q.statuses {
		if _, known := consulview.ParseStatus(s); !known && s != "any" && s != "maintenance" {
			return q, fmt.Errorf("%q is not a status: use any, passing, warning, critical or maintenance", s)
		}
	}
	q.view, q.unavailable = consulview.In(p.snap, q.dc)
	q.remote = q.view.Snapshot != p.snap
	return q, nil
}

// listQuery parses the arguments of "services" and "nodes", which take no name.
func (p *pass) listQuery(args []string) (query, error) {
	q, err := p.query(strings.Join(args, ""))
	if err == nil && q.name != "" {
		err = fmt.Errorf("%q is not of the form [?ns=NAMESPACE][@DC]: put @ before the name of a data centre", q.name)
	}
	return q, err
}

// parseParameters returns the namespace that the text after a '?' selects.
func parseParameters(text string) (ns string, err error) {
	for parameter := range strings.SplitSeq(text, "&") {
		switch name, value, _ := strings.Cut(parameter, "="); {
		case name == "ns":
			ns = strings.ToLower(value)
		case parameter != "" && parameter != "partition=default":
			return "", fmt.Errorf("the parameter %q is not supported: use only ns, and select another cluster with @DC", name)
		}
	}
	return cmp.Or(ns, registry.DefaultNamespace), nil
}

func (q *query) wants(status string) bool {
	return slices.Contains(q.statuses, status) || slices.Contains(q.statuses, "any")
}

// failsOver reports whether the query may follow a failover policy. It may do so if it selects only
// serving instances and names no data centre.
func (q *query) failsOver() bool {
	return q.dc == "" && !slices.ContainsFunc(q.statuses, func(s string) bool { return s != consulview.Passing && s != consulview.Warning })
}

func (q *query) tagged(in *registry.Instance) bool {
	return q.tag == "" || consulview.HasTag(in.Tags, q.tag)
}

// distance is 0 for the node that the query wants first, and 1 for all others. Muster does not
// measure the distances between nodes.
func (q *query) distance(node string) int {
	if q.near != "" && registry.Label(node) == registry.Label(q.near) {
		return 0
	}
	return 1
}

// sort puts instances into the order in which the file lists them.
func (q *query) sort(list []instance) {
	slices.SortStableFunc(list, func(a, b instance) int {
		return cmp.Or(q.distance(a.Node)-q.distance(b.Node), strings.Compare(a.Node, b.Node), strings.Compare(a.ID, b.ID))
	})
}
