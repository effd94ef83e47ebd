package inspect

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// Events is the response of the route "events".
type Events struct {
	Events []history.Event `json:"events"` // newest first
	Next   string          `json:"next,omitempty"`
	// Restricted is set unless the caller is root. Some events and addresses are then omitted.
	Restricted bool            `json:"restricted,omitempty"`
	Stale      bool            `json:"stale,omitempty"`
	Missing    []phrase.Phrase `json:"missing"`
}

// events serves the merged history of all members that answer.
func (a *API) events(ctx context.Context, q *query) (any, error) {
	wanted := q.history()
	if q.err != nil {
		return nil, q.err
	}
	list := Events{Stale: !a.catchUp(ctx)}
	v, caller := a.node.View(), enroll.ShownUser(access.From(ctx).User)
	permit, err := a.member.Permit(ctx, v)
	if err != nil {
		return nil, newError(http.StatusUnauthorized, "login")
	}
	wanted.Root = isRoot(ctx, v)
	for _, keys := range permit.Readable(prefix("")) {
		end, bounded := keys.End()
		if !bounded {
			end = "\x00"
		}
		wanted.Readable = append(wanted.Readable, [2][]byte{[]byte(keys.Begin()), []byte(end)})
	}
	wanted.HidePlacement = !currentReader(v, permit, wanted.Root).readable(prefix(hostrecord.HostPrefix))

	var parts []history.Part
	replies, missing := a.queryAll(ctx, v.Members, peerQuery{History: &wanted})
	for i, r := range replies {
		if r.History == nil {
			continue
		}
		parts = append(parts, *r.History)
		for _, g := range r.History.Gaps {
			missing = append(missing, describeGap(explain.MemberName(v.Members, v.Members[i].ID), g))
		}
	}

	page, more := history.Merge(wanted, parts)
	if more {
		last := page[len(page)-1]
		list.Next = last.Time.Format(time.RFC3339Nano) + " " + last.ID
	}
	for i, e := range page {
		if !wanted.Root && e.User != caller {
			page[i].From = ""
		}
	}
	list.Events, list.Restricted, list.Missing = page, !wanted.Root, missing
	return list, nil
}

func describeGap(member string, g history.Gap) phrase.Phrase {
	known := []history.Cause{history.Began, history.Skipped, history.Dropped, history.Trimmed, history.Capped}
	if !slices.Contains(known, g.Cause) { // a later release may have further causes
		g.Cause = history.Damaged
	}
	return phrase.New("missing.history_"+string(g.Cause), "member", member, "kind", g.Kind, "from", g.From, "to", g.To)
}

// history parses the parameters of the route "events".
func (q *query) history() history.Query {
	wanted := history.Query{
		Since: q.time("since", "24h"), Until: q.time("until", ""), Limit: q.limit(100),
		Host: q.Get("host"), User: q.Get("user"), Kinds: history.Kinds,
	}
	if !wanted.Until.IsZero() && !q.Has("since") {
		wanted.Since = wanted.Until.Add(-24 * time.Hour)
	}
	if !wanted.Until.IsZero() && wanted.Until.Before(wanted.Since) {
		q.reject("until", "it must not be earlier than since")
	}
	if q.Get("service") != "" {
		ref := q.service("service")
		wanted.Service = hostrecord.ServiceName(ref.NS, ref.Svc)
	}

	if q.Get("kind") != "" {
		given := slices.Compact(slices.Sorted(strings.SplitSeq(q.Get("kind"), ",")))
		wanted.Kinds = slices.DeleteFunc(slices.Clone(history.Kinds), func(k history.Kind) bool {
			return !slices.Contains(given, string(k))
		})
		if len(wanted.Kinds) < len(given) {
			q.reject("kind", fmt.Sprint("give some of ", history.Kinds))
		}
	}
	if at, id, _ := strings.Cut(q.Get("from"), " "); at != "" {
		wanted.Before.ID = id
		q.check("from", wanted.Before.Time.UnmarshalText([]byte(at)))
	}
	return wanted
}

func (q *query) time(name, fallback string) time.Time {
	text := cmp.Or(q.Get(name), fallback)
	if text == "" {
		return time.Time{}
	}
	t, err := moment.ParseTime(text, time.Now().UTC())
	q.check(name, err)
	return t
}
