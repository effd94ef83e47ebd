package inspect

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

type hostList struct {
	Head
	// Count is the number of hosts that match the search and the state. Counts ignores the state.
	Count   int                      `json:"count"`
	Counts  map[hostrecord.State]int `json:"counts"`
	Silent  int                      `json:"silent"` // how many of the hosts that count as up are silent
	Hosts   []hosts.Summary          `json:"hosts"`
	Next    string                   `json:"next,omitempty"`
	Missing []phrase.Phrase          `json:"missing"`
	// Workers says, by host name, how many of the counted instances are workers. It is set on request.
	Workers map[string]workerCount `json:"workers,omitempty"`
}

type workerCount struct {
	Count   int `json:"count"`
	Serving int `json:"serving"`
}

func countWorkers(list []hosts.Host) map[string]workerCount {
	counts := map[string]workerCount{}
	for _, h := range list {
		for _, v := range h.Instances {
			if !v.Instance.Worker {
				continue
			}
			n := counts[h.Name]
			n.Count++
			if v.Serving {
				n.Serving++
			}
			counts[h.Name] = n
		}
	}
	return counts
}

type hostDetails struct {
	Head
	Host      hosts.Summary    `json:"host"`
	Instances []hosts.Instance `json:"instances"`
	Missing   []phrase.Phrase  `json:"missing"`
}

func (a *API) listHosts(ctx context.Context, q *query) (any, error) {
	limit, from, search := q.limit(100), q.Get("from"), strings.ToLower(strings.TrimSpace(q.Get("search")))
	states := []string{string(hostrecord.Up), string(hostrecord.Suspect), string(hostrecord.Lost), string(hostrecord.Left), string(hosts.Unknown)}
	withWorkers, silent := q.flag("workers"), q.choice("silent", "too", "only", "none")
	var wanted hostrecord.State
	if q.Get("state") != "" {
		wanted = hostrecord.State(q.choice("state", states...))
	}
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	src := a.hostSource(r, a.registry.Snapshot())
	list := hostList{Head: r.Head, Counts: map[hostrecord.State]int{}, Missing: r.hostGaps(src, "")}
	for _, state := range states {
		list.Counts[hostrecord.State(state)] = 0
	}
	var shown []hosts.Host
	for _, h := range src.List() {
		if search != "" && !h.Matches(search) {
			continue
		}
		list.Counts[h.State]++
		if h.Silent {
			list.Silent++
		}
		if (wanted != "" && h.State != wanted) || (silent != "too" && h.Silent != (silent == "only")) {
			continue
		}
		switch list.Count++; {
		case h.Name < from:
		case len(shown) < limit:
			shown = append(shown, h)
		case list.Next == "":
			list.Next = h.Name
		}
	}
	list.Hosts = a.summarizeHosts(ctx, r, shown...)
	if withWorkers {
		list.Workers = countWorkers(shown)
	}
	return list, nil
}

func (a *API) showHost(ctx context.Context, q *query) (any, error) {
	name := q.required("name")
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	src := a.hostSource(r, a.registry.Snapshot())
	h, ok := src.Get(name)
	switch key := hostrecord.HostKey(name); {
	case ok:
		return hostDetails{r.Head, a.summarizeHosts(ctx, r, h)[0], src.Describe(&h), r.hostGaps(src, name)}, nil
	case !r.readable(point(key)):
		return nil, newError(http.StatusForbidden, "permission", "what", key)
	case src.Registry == nil:
		return nil, newError(http.StatusServiceUnavailable, "no_registry")
	}
	return nil, newError(http.StatusNotFound, "no_host", "node", name)
}

func (a *API) explainNode(ctx context.Context, q *query) (any, error) {
	name, limit := q.required("name"), q.limit(50)
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	// Leases and the catalog have no history, so they say nothing about an earlier revision.
	var now *hosts.Source
	if r.Rev == r.NewestRev {
		now = new(a.hostSource(r, a.registry.Snapshot()))
	}
	t := explain.Node(explain.Source{
		Store: r.view.KV, At: r.at, Limit: limit, Readable: r.readable,
		Recall: func(revs []int64) *explain.Memory { return a.readJournals(ctx, r, revs) },
	}, name, now)
	if r.Stale {
		t.Bounds = append(t.Bounds, phrase.New("bound.stale"))
	}
	return Explanation{r.Head, t}, nil
}

func (a *API) hostSource(r *reader, registry *catalog.Snapshot) hosts.Source {
	src := a.hosts.Source(r.view, registry, r.readable)
	if r.root {
		src.Identity = r.view.Auth.Identity
	}
	return src
}

// hostGaps returns the reasons why the description of the named host may be incomplete. An empty
// name stands for all hosts.
func (r *reader) hostGaps(src hosts.Source, name string) []phrase.Phrase {
	gaps, records := []phrase.Phrase{}, prefix(hostrecord.HostPrefix)
	if name != "" {
		records = point(hostrecord.HostKey(name))
	}
	if !r.readable(records) {
		gaps = append(gaps, phrase.New("missing.host_records", "prefix", hostrecord.HostPrefix))
	}
	if !r.readable(prefix(hosts.InstancePrefix)) {
		gaps = append(gaps, phrase.New("missing.host_instances", "prefix", hosts.InstancePrefix))
	}
	if src.Registry == nil {
		gaps = append(gaps, phrase.New("missing.host_registry"))
	}
	return gaps
}

// summarizeHosts describes hosts. It queries the leader for the last contact of those that are up.
func (a *API) summarizeHosts(ctx context.Context, r *reader, list ...hosts.Host) []hosts.Summary {
	summaries := make([]hosts.Summary, len(list))
	var leases []int64
	var live []*hosts.Summary
	for i, h := range list {
		var override []byte
		if key := registry.NodeOverrideKey(h.Name); r.readable(point(key)) {
			override = r.at.Get([]byte(key)).Value()
		}
		summaries[i] = h.Summarize(override)
		if h.State == hostrecord.Up && h.Lease != 0 {
			leases, live = append(leases, h.Lease), append(live, &summaries[i])
		}
	}
	now := time.Now()
	for i, left := range a.remainingTTLs(ctx, r, leases) {
		if lease, ok := r.view.Leases.Lookup(leases[i]); ok && left != nil {
			live[i].LastContact = hosts.LastContact(now, lease.TTL, *left)
		}
	}
	return summaries
}
