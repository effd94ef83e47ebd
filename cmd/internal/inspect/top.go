package inspect

import (
	"cmp"
	"context"
	"slices"

	"github.com/musterhq/muster/core/reqstats"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// Top is the load of the whole cluster.
type Top struct {
	// Seconds is the shortest measurement period of any member. It is 0 if a member has just
	// started measuring.
	Seconds  float64         `json:"seconds"`
	Total    Row             `json:"total"`
	Users    []Row           `json:"users"`
	Clients  []Row           `json:"clients"`
	Prefixes []Row           `json:"prefixes"`
	Missing  []phrase.Phrase `json:"missing"`
}

// A Row is the load of one user, host or prefix. All values are per second, except the number of
// open watches.
type Row struct {
	Name string `json:"name"`
	// marks the row that sums all the rows left out of the list
	Other bool `json:"other,omitempty"`
	reqstats.Counts
}

type memberLoad struct {
	Seconds  float64         `json:"seconds"`
	Total    reqstats.Counts `json:"total"`
	Users    reqstats.Table  `json:"users"`
	Clients  reqstats.Table  `json:"clients"`
	Prefixes reqstats.Table  `json:"prefixes"`
}

func (a *API) localLoad(depth int) memberLoad {
	t, over := a.member.Load()
	prefixes := reqstats.Table{}
	for name, c := range t.Prefixes[min(depth, reqstats.MaxDepth)-1] {
		// escape the prefix, because a JSON string cannot hold arbitrary bytes
		name = termescape.Text(name)
		prefixes[name] = prefixes[name].Plus(c, 1)
	}
	return memberLoad{over.Seconds(), t.Total, t.Users, t.Clients, prefixes}
}

// top serves the cluster's load report. The router has already checked that the caller has the root
// role.
func (a *API) top(ctx context.Context, q *query) (any, error) {
	limit, depth := q.limit(20), q.number("depth", 2, 1, reqstats.MaxDepth)
	order := q.choice("sort", "requests", "writes", "bytes", "watches", "keep_alives")
	if q.err != nil {
		return nil, q.err
	}
	replies, missing := a.queryAll(ctx, a.node.View().Members, peerQuery{Depth: int(depth)})
	top := Top{Missing: missing, Seconds: reqstats.Linger.Seconds()}
	var users, clients, prefixes []reqstats.Table
	for _, r := range replies {
		l := r.Load
		if r.err == nil {
			top.Seconds, top.Total.Counts = min(top.Seconds, l.Seconds), top.Total.Plus(l.Total, 1)
			users, clients, prefixes = append(users, l.Users), append(clients, l.Clients), append(prefixes, l.Prefixes)
		}
	}
	top.Users, top.Clients, top.Prefixes = top.rank(users, order, limit), top.rank(clients, order, limit), top.rank(prefixes, order, limit)
	return top, nil
}

// rank sums the members' tables. It returns the rows with the highest load, followed by one row
// that totals all the others.
func (t *Top) rank(tables []reqstats.Table, order string, limit int) []Row {
	sum := reqstats.Table{}
	for _, table := range tables {
		for name, c := range table {
			sum[name] = sum[name].Plus(c, 1)
		}
	}
	rows := make([]Row, 0, len(sum))
	for name, c := range sum {
		rows = append(rows, Row{Name: name, Counts: c})
	}
	slices.SortFunc(rows, func(a, b Row) int {
		return cmp.Or(cmp.Compare(b.weight(order), a.weight(order)), cmp.Compare(a.Name, b.Name))
	})
	rows = rows[:min(limit, len(rows))]
	rest := t.Total.Counts
	for _, r := range rows {
		rest = rest.Plus(r.Counts, -1)
	}
	for _, n := range []*float64{&rest.Requests, &rest.Writes, &rest.BytesIn, &rest.BytesOut, &rest.KeepAlives} {
		if *n < 1e-3 { // rounding error
			*n = 0
		}
	}
	if rest != (reqstats.Counts{}) {
		rows = append(rows, Row{Other: true, Counts: rest})
	}
	return rows
}

func (r Row) weight(order string) float64 {
	switch order {
	case "writes":
		return r.Writes
	case "bytes":
		return r.BytesIn + r.BytesOut
	case "watches":
		return r.Watches
	case "keep_alives":
		return r.KeepAlives
	}
	return r.Requests
}
