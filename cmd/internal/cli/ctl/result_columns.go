package ctl

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/columns"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/registry/checkreason"
)

// This file defines the columns of each list in interactive use. Unlike the other formats, they may
// change between releases.

func (r servicesResult) aligned() columns.Table {
	t := columns.Table{
		Headings: []string{"namespace", "name", "status", "serving", "instances", "note"},
		Kinds: kinds{
			"status": columns.Status, "serving": columns.Number, "instances": columns.Number, "note": columns.Prose,
		},
	}
	for _, s := range r.Services {
		notes := []string{s.healthNote()}
		if id, reason, ok := strings.Cut(s.Waiting, ": "); ok {
			notes = append(notes, id+prefixed(": ", shortReason(reason)))
		}
		if s.Original != "" {
			notes = append(notes, fmt.Sprintf("registered as %q", s.Original))
		}
		t.Rows = append(t.Rows, []string{
			s.Namespace, s.Name, string(s.Verdict), strconv.Itoa(s.Serving), strconv.Itoa(s.Instances),
			strings.Join(slices.DeleteFunc(notes, func(note string) bool { return note == "" }), "; "),
		})
	}
	return t
}

// shortReason returns an instance's reason without an HTML page or a long preamble.
func shortReason(reason string) string {
	reason = checkreason.Shorten(reason)
	if cause, ok := strings.CutPrefix(reason, checkreason.StartingPrefix); ok {
		return "not passed yet: " + cause
	}
	return reason
}

func (r serviceResult) aligned() columns.Table {
	t := columns.Table{
		Headings: []string{"ID", "original ID", "status", "version", "node", "endpoints", "reason"},
		Kinds:    kinds{"status": columns.Status, "endpoints": columns.Wrapped, "reason": columns.Prose},
	}
	for _, l := range r.Instances {
		t.Rows = append(t.Rows, []string{
			l.ID, l.originalID(), l.Status, l.version(), l.Node, strings.Join(l.Endpoints, " "), shortReason(l.Reason),
		})
	}
	return t
}

func (r nodesResult) aligned() columns.Table {
	t := columns.Table{
		Headings: []string{"node", "state", "serving", "instances", "address", "release"},
		Kinds:    kinds{"state": columns.Status, "serving": columns.Number, "instances": columns.Number},
	}
	for _, n := range r.Nodes {
		t.Rows = append(t.Rows, []string{
			n.Name, string(n.State), strconv.Itoa(n.Serving), strconv.Itoa(n.Instances), n.Address, n.Release,
		})
	}
	slices.SortFunc(t.Rows, func(a, b []string) int { return strings.Compare(a[0], b[0]) })
	return t
}

func (r linksResult) aligned() columns.Table {
	return tabulate(r, kinds{"state": columns.Status, "contents": columns.Wrapped, "problem": columns.Prose})
}

func (l recordList) aligned() columns.Table {
	t := columns.Table{
		Headings: []string{"name", "type", "TTL", "value", "key"},
		Kinds:    kinds{"TTL": columns.Number, "value": columns.Wrapped, "key": columns.Wrapped},
	}
	for _, r := range l {
		ttl := ""
		if r.TTL > 0 {
			ttl = fmt.Sprint(r.TTL)
		}
		t.Rows = append(t.Rows, []string{r.Name, r.Type, ttl, r.Value, r.Key})
	}
	return t
}

func (r locksResult) aligned() columns.Table {
	return tabulate(r, kinds{"holders": columns.Number, "waiters": columns.Number, "lease": columns.Wrapped})
}

func (r queuesResult) aligned() columns.Table {
	return tabulate(r, kinds{
		"ready": columns.Number, "claimed": columns.Number, "delayed": columns.Number, "dead": columns.Number,
		"consumers": columns.Number, "longest wait": columns.Number, "paused": columns.Wrapped,
	})
}

func (r statesResult) aligned() columns.Table {
	t := tabulate(r, kinds{"attempts": columns.Number, "reason": columns.Prose, "value": columns.Excerpt})
	now := time.Now()
	for i, item := range r.Items {
		t.Rows[i][3] = relativeTime(item.Due, now)
	}
	return t
}

func (r entriesResult) aligned() columns.Table {
	return tabulate(r, kinds{"attempts": columns.Number, "reason": columns.Prose, "value": columns.Excerpt})
}

func (r topicsResult) aligned() columns.Table {
	return tabulate(r, kinds{
		"messages": columns.Number, "size": columns.Number, "last": columns.Number, "lag": columns.Number,
	})
}

func (r groupResult) aligned() columns.Table {
	return tabulate(r, kinds{"value": columns.Wrapped, "joined": columns.Number})
}

func (r quotasResult) aligned() columns.Table {
	return tabulate(r, kinds{
		"size": columns.Number, "size limit": columns.Number, "keys": columns.Number, "key limit": columns.Number,
	})
}

func (r releasesResult) aligned() columns.Table { return tabulate(r, nil) }

func (s configStatus) aligned() columns.Table {
	return tabulate(s, kinds{"uses": columns.Status, "revision": columns.Number, "notes": columns.Wrapped})
}

func (r identitiesResult) aligned() columns.Table {
	t := columns.Table{
		Headings: []string{"identity", "state", "enrolled", "cert expires", "token", "rights"},
		Kinds:    kinds{"state": columns.Status, "rights": columns.Wrapped},
	}
	now := time.Now()
	for _, id := range r.Identities {
		state := id.State
		if state == stateExpired {
			state += " (renewable)"
		}
		t.Rows = append(t.Rows, []string{
			id.User, state, relativeTime(id.Enrolled, now), relativeTime(id.Expires, now), id.Token, id.summary(),
		})
	}
	return t
}

func (r tokensResult) aligned() columns.Table {
	t := columns.Table{
		Headings: []string{"ID", "for", "name", "state", "used", "expires", "created by", "rights"},
		Kinds:    kinds{"state": columns.Status, "used": columns.Number, "rights": columns.Wrapped},
	}
	now := time.Now()
	for _, k := range r.Tokens {
		t.Rows = append(t.Rows, []string{
			k.ID, string(k.Kind), k.Name, k.State, fmt.Sprintf("%d/%d", k.Used, k.Uses), relativeTime(k.Expires, now),
			k.By, k.summary(),
		})
	}
	return t
}

func (r hostGroupsResult) aligned() columns.Table {
	t := tabulate(r, kinds{"hosts": columns.Number, "rights": columns.Wrapped})
	for i, g := range r.Groups {
		t.Rows[i][1] = strconv.Itoa(g.Hosts)
	}
	return t
}

func (r holdersResult) aligned() columns.Table {
	t := tabulate(r, kinds{"roles": columns.Wrapped})
	for _, row := range t.Rows {
		row[2] = strings.TrimPrefix(row[2], "roles=")
	}
	return t
}

func (r profilesResult) aligned() columns.Table {
	t := columns.Table{
		Headings: []string{"name", "state", "identity", "cert expires", "endpoints", "problem"},
		Kinds:    kinds{"state": columns.Status, "endpoints": columns.Wrapped, "problem": columns.Prose},
	}
	now := time.Now()
	for _, p := range r.Profiles {
		state := ""
		if p.Active {
			state = stateActive
		}
		t.Rows = append(t.Rows, []string{
			p.Name, state, p.Identity, relativeTime(p.Expires, now), strings.Join(p.Endpoints, ","), p.Problem,
		})
	}
	return t
}

// eventColumns lists events, which are given newest first. An event's text is wrapped, because it
// contains names and no other command shows it.
func eventColumns(events []history.Event) columns.Table {
	t := columns.Table{
		Headings: []string{"time", "kind", "severity", "author", "event"},
		Kinds:    kinds{"severity": columns.Status, "event": columns.Wrapped},
	}
	for _, event := range slices.Backward(events) {
		e := eventLine(event)
		if e.Kind == history.Incident {
			e.Detail = shortenQuotedReason(e.Detail)
		}
		t.Rows = append(t.Rows, []string{
			e.Time.Local().Format(time.DateTime), string(e.Kind), e.Severity, e.author(), e.description(),
		})
	}
	return t
}

// shortenQuotedReason shortens the check's output with which an incident's description may end.
func shortenQuotedReason(detail string) string {
	start := strings.Index(detail, " from http") - len("503")
	if start < 0 {
		return detail
	}
	return detail[:start] + checkreason.Shorten(detail[start:])
}
