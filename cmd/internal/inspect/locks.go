package inspect

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/registry"
)

const maxParticipants = 50

type lockList struct {
	Head
	Count   int             `json:"count"`
	Locks   []lockEntry     `json:"locks"`
	Next    []byte          `json:"next,omitempty"`
	Missing []phrase.Phrase `json:"missing"`
}

type lockEntry struct {
	Name        []byte         `json:"name"`
	Kind        string         `json:"kind"`
	Limit       int            `json:"limit,omitempty"`
	HolderCount int            `json:"holder_count"`
	WaiterCount int            `json:"waiter_count"`
	Holders     []*participant `json:"holders"`
	Waiters     []*participant `json:"waiters"`
}

type participant struct {
	Key   []byte          `json:"key"`
	Lease string          `json:"lease"`
	Token int64           `json:"token"`
	Value []byte          `json:"value,omitempty"`
	Mode  string          `json:"mode,omitempty"`
	Item  string          `json:"item,omitempty"` // set only for work queues
	Etcd  bool            `json:"etcd,omitempty"`
	By    *explain.Writer `json:"by,omitempty"`
	// Since is when a holder got the lock, or when a waiter arrived. SinceAtLeast is set if that was
	// earlier, in history that has been compacted.
	Since        time.Time `json:"since,omitzero"`
	SinceAtLeast bool      `json:"since_at_least,omitempty"`

	sinceRev int64
}

// lockOf returns the lock's name if key belongs to a holder or waiter. It skips the keys of the
// registry and of work queues, some of which look like lock keys.
func lockOf(key string, lease int64) (name string, ok bool) {
	name, _, ok = explain.ParseWaiterKey(key, lease)
	return name, ok && !strings.HasPrefix(key, registry.Prefix) && !partOfQueue(name)
}

// lockNames returns the names of the locks found among the leased keys.
func (r *reader) lockNames() []string {
	names := map[string]bool{}
	for lease, key := range r.view.Leases.Attached {
		if name, ok := lockOf(key, lease); ok {
			names[name] = true
		}
	}
	queues := map[string]bool{}
	for name := range names {
		queues[r.waitQueueOf(name)] = true
	}
	return slices.Collect(maps.Keys(queues))
}

// waitQueueOf returns the name under which a lock is listed. NAME/ shares the queue of NAME, unless
// other data blocks that queue. Only etcd's clients, which ignore that data, can then hold the lock.
func (r *reader) waitQueueOf(name string) string {
	plain, slash := strings.CutSuffix(name, "/")
	if !slash || !r.readable(explain.WaitQueueKeys(plain)) {
		return name
	}
	queue, _ := explain.ReadWaitQueue(r.at, plain, r.readable) // empty if there are too many keys
	if len(queue.Places) == 0 || queue.Places[0].Lease() == 0 {
		return name
	}
	return plain
}

// hasLock reports whether lockNames would return the name.
func (r *reader) hasLock(name string) bool {
	for rec := range r.at.Live(explain.WaitQueueKeys(name)) {
		own, ok := lockOf(string(rec.Key()), rec.Lease())
		if ok && (own == name || own == name+"/") && r.waitQueueOf(own) == name {
			return true
		}
	}
	return false
}

// lockSource finds the locks that the parameter "elections" selects.
func (r *reader) lockSource(elections string) nameSource {
	excluded := func(name string) bool {
		if elections == "too" || r.ctxErr() != nil {
			return false
		}
		// A lock whose waiters are too many to read counts as a plain lock, not as an election.
		line, _ := explain.ReadWaitQueue(r.at, name, r.readable)
		return (line.Kind() == "election") != (elections == "only")
	}
	return nameSource{
		kind: "locks " + elections,
		all:  func() []string { return slices.DeleteFunc(r.lockNames(), excluded) },
		has:  func(name string) bool { return r.hasLock(name) && !excluded(name) },
		affectedBy: func(rec mvcc.Record) []string {
			if name, ok := lockOf(string(rec.Key()), rec.Lease()); ok {
				return []string{name, name + "/", strings.TrimSuffix(name, "/")}
			}
			return nil
		},
	}
}

func (a *API) locks(ctx context.Context, q *query) (any, error) {
	limit, elections := q.limit(100), q.choice("elections", "too", "only", "none")
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	names, count, next := a.pager.page(r, q, r.lockSource(elections), limit)
	list := lockList{Head: r.Head, Count: count, Next: next, Locks: []lockEntry{}}
	var shown []*participant
	for _, name := range names {
		l := r.lock(name)
		list.Locks, shown = append(list.Locks, l), append(append(shown, l.Holders...), l.Waiters...)
	}
	var revs []int64
	for _, p := range shown {
		revs = append(revs, p.Token, p.sinceRev)
	}
	memory := a.readJournals(ctx, r, revs)
	for _, p := range shown {
		p.By, p.Since = memory.Writer(p.Token), memory.Writes[p.sinceRev].Time
	}
	list.Missing = memory.Missing
	return list, nil
}

func (r *reader) lock(name string) lockEntry {
	// If there are too many waiters to read, ReadWaitQueue returns an empty queue, and the response
	// shows only the number of waiters.
	line, _ := explain.ReadWaitQueue(r.at, name, r.readable)
	show := func(records []mvcc.Record) []*participant {
		places := []*participant{}
		for _, p := range records[:min(len(records), maxParticipants)] {
			etcd, _ := explain.IsWaiterRecord(p)
			places = append(places, &participant{
				Key: p.Key(), Lease: explain.LeaseID(p.Lease()), Token: p.CreateRevision(), Value: preview(p),
				Mode: line.Mode(p), Etcd: etcd, sinceRev: p.CreateRevision(),
			})
		}
		return places
	}
	n := line.Holders()
	holders := slices.DeleteFunc(slices.Clone(line.Places[:n]), line.IsNested)
	l := lockEntry{
		Name: []byte(name), Kind: line.Kind(),
		HolderCount: len(holders), WaiterCount: int(line.Waiters(r.count(explain.WaitQueueKeys(name)))),
		Holders: show(holders), Waiters: show(line.Places[n:]),
	}
	if l.Kind == "semaphore" {
		l.Limit = line.Limit
	}

	acquired := r.acquisitions(*line, holders[:len(l.Holders)])
	for _, p := range l.Holders {
		if rev, waited := acquired[string(p.Key)]; waited {
			p.sinceRev = rev
		} else if p.Token < r.OldestRev {
			p.sinceRev, p.SinceAtLeast = r.OldestRev, true
		}
	}
	return l
}
