package problem

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func ago(minutes int) time.Time { return noon.Add(-time.Duration(minutes) * time.Minute) }

// The leases of a world. All others are gone.
const liveLease, suspectLease = 1, 2

// A world builds a State. It is also the State's History.
type world struct {
	State
	records []registry.Record
	policy  *registry.Service
	times   map[string]time.Time // of the last write to a key, or of the last deletion under a prefix
	grants  []string             // the readable prefixes; nil allows all

	overrides map[string][]byte   // by key
	removed   []registry.Instance // since the last drain

	linksUnread bool // the member has not loaded the replicas of other data centres
}

func (w *world) Written(key string) Start    { return Start{Since: w.times[key]} }
func (w *world) Deleted(prefix string) Start { return Start{Since: w.times[prefix]} }

func (w *world) WrittenAfter(key string, _ int64) Start { return w.Written(key) }

func (w *world) Starting(ref registry.Ref) Start { return w.Written(ref.InstanceKey()) }

func (w *world) Value(key string) []byte { return w.overrides[key] }

func (w *world) Removed(catalog.ServiceName) (removed []Removal) {
	for _, in := range w.removed {
		removed = append(removed, Removal{in.ID, in.Node, 2})
	}
	return removed
}

func (w *world) Withdrawal(key string) Withdrawal { return Withdrawal{key, 1, 1, 1} }

// drainHost drains a host that has no instances.
func (w *world) drainHost(node string) {
	o := registry.Override{Admin: registry.AdminDrain, By: "ann", Reason: "kernel", UntilUnix: ago(-60).Unix()}
	w.overrides[registry.NodeOverrideKey(node)] = o.Encode()
}

// add registers an instance, named as in "web/a", on the host h1. The result is valid until the
// next call.
func (w *world) add(name string, status registry.Status, minutes int) *registry.Record {
	ref, _ := registry.ParseRef(name)
	r := registry.Record{
		Ref: ref, Lease: liveLease, Instance: registry.Instance{NS: ref.NS, Svc: ref.Svc, ID: ref.ID, Node: "h1"},
	}
	switch status {
	case registry.StatusStarting:
		r.Instance.State = registry.StateStarting
	case registry.StatusDraining:
		r.Instance.State = registry.StateDraining
	default:
		r.Health = &registry.Health{
			Status: status, SinceUnixMS: ago(minutes).UnixMilli(), Reason: "output of " + ref.ID,
		}
	}
	w.records, w.times[ref.InstanceKey()] = append(w.records, r), ago(minutes)
	return &w.records[len(w.records)-1]
}

func (w *world) drain(r *registry.Record, minutes int) {
	r.Override = &registry.Override{Admin: registry.AdminDrain, By: "ann", UntilUnix: ago(-60).Unix()}
	w.times[r.Ref.OverrideKey()], w.overrides[r.Ref.OverrideKey()] = ago(minutes), r.Override.Encode()
}

func (w *world) host(name string, h hostrecord.Host) {
	w.Hosts.Records = append(w.Hosts.Records, hosts.NewEntry[hostrecord.Host](name, hostrecord.Encode(h), 1))
}

func (w *world) vanish(name, node string, minutes int) {
	value := hostrecord.Encode(hostrecord.Vanished{Since: ago(minutes), Instance: "last", Node: node})
	w.Vanished = append(w.Vanished, hosts.NewEntry[hostrecord.Vanished](name, value, 1))
}

func (w *world) trouble(names ...string) {
	for _, name := range names {
		name, member, _ := strings.Cut(name, " ")
		p := phrase.Phrase{Kind: "trouble." + name, Args: map[string]string{"member": member}}
		w.Troubles = append(w.Troubles, Trouble{Problem: p})
	}
}

func (w *world) find() []Finding {
	var readable []interval.Range
	for _, p := range w.grants {
		readable = append(readable, interval.Prefix([]byte(p)))
	}
	w.Now, w.History = noon, w
	w.Readable = func(r interval.Range) bool { return w.grants == nil || interval.Union(readable...).Covers(r) }
	w.Registry = catalog.FromRecords(1, w.records)
	if w.policy != nil {
		w.Registry = w.Registry.WithPolicy(*w.policy)
	}
	if w.linksUnread {
		w.Registry = w.Registry.WithLinksOf("us", nil)
	}
	w.Unwell = new(Index).Unwell(w.Registry)
	w.Hosts.Registry, w.Hosts.Readable = w.Registry, w.Readable
	w.Hosts.Lease = func(id int64) (exists, suspect bool) {
		return id == liveLease || id == suspectLease, id == suspectLease
	}
	slices.SortFunc(w.Hosts.Records, func(a, b *hosts.Entry[hostrecord.Host]) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(w.Vanished, func(a, b *hosts.Entry[hostrecord.Vanished]) int { return cmp.Compare(a.Name, b.Name) })
	return Find(&w.State)
}

// A scenario expects the problems in ids, where "!" marks a critical one. Their JSON must contain
// each text in has, and must not contain lacks.
type scenario struct {
	stage func(*world)
	ids   string
	has   []string
	lacks string
}

func run(t *testing.T, scenarios map[string]scenario) {
	for name, s := range scenarios {
		w := &world{times: map[string]time.Time{}, overrides: map[string][]byte{}}
		s.stage(w)
		var ids []string
		var all []Problem
		for _, f := range w.find() {
			ids, all = append(ids, map[Severity]string{Critical: "!"}[f.Severity]+f.ID), append(all, f.Describe())
		}
		text, err := json.Marshal(all)
		if got := strings.Join(ids, " "); got != s.ids || err != nil {
			t.Errorf("%s: got %q and the error %v, want %q", name, got, err, s.ids)
		}
		for _, want := range s.has {
			if !strings.Contains(string(text), want) {
				t.Errorf("%s: no %q in %s", name, want, text)
			}
		}
		if s.lacks != "" && strings.Contains(string(text), s.lacks) {
			t.Errorf("%s: %q is in %s", name, s.lacks, text)
		}
	}
}

func since(minutes int) string { return `"since":"` + ago(minutes).Format(time.RFC3339) + `"` }

func TestClusterTroublesAreGroupedByCause(t *testing.T) {
	run(t, map[string]scenario{
		"one member down": {stage: func(w *world) { w.trouble("down m2") }, ids: "cluster/down/m2", has: []string{`"member":"m2"`}},
		"lost quorum":     {stage: func(w *world) { w.trouble("no_quorum", "down m2", "down m3") }, ids: "!cluster/no_quorum"},
		"one is starting": {stage: func(w *world) { w.trouble("no_quorum", "down m2", "starting m3") }, ids: "!cluster/no_quorum"},
		"frozen member":   {stage: func(w *world) { w.trouble("silent m2") }, ids: "cluster/silent/m2", has: []string{"probably frozen"}},
		"wrong peer URL":  {stage: func(w *world) { w.trouble("peer_url m2") }, ids: "cluster/peer_url/m2", has: []string{"no other member has a connection"}},
		"full store":      {stage: func(w *world) { w.trouble("no_space", "quota_live") }, ids: "!quota/store"},
		"filling store":   {stage: func(w *world) { w.trouble("quota_history") }, ids: StoreQuotaID},
		"order": {stage: func(w *world) {
			w.trouble("slow_disk m1", "corrupt")
			w.add("web/a", registry.StatusCritical, 1)
		}, ids: "!cluster/corrupt !service_down/web cluster/slow_disk/m1"},
	})
}

func TestLinksQuotasAndQueues(t *testing.T) {
	quota := func(prefix string, keys, bytes int64) machine.PrefixQuota {
		return machine.PrefixQuota{Prefix: prefix, Limit: machine.Amount{Keys: 100, Bytes: 1000}, Used: machine.Amount{Keys: keys, Bytes: bytes}}
	}
	all := func(w *world) {
		w.Quotas = []machine.PrefixQuota{quota("a", 79, 799), quota("b", 80, 0), quota("c", 80, 990)}
		w.Links = []linkstate.Copy{
			{DC: "eu", Heard: ago(5)},
			{DC: "us", Heard: noon},
			{DC: "us", Heard: noon, To: "cfg/", Error: "denied"},
		}
	}
	run(t, map[string]scenario{
		"all": {
			stage: all, ids: "!quota/prefix/c link_stale/eu link_stale/us/cfg%2F quota/prefix/b",
			has: []string{since(5), "for 5m0s", "The link reports: denied.", "take 990 B", "keys under the prefix is 80"},
		},
		"narrow role": {stage: func(w *world) { all(w); w.grants = []string{"b", linkstate.Root("eu")} }, ids: "link_stale/eu quota/prefix/b"},
		"dead letters": {stage: func(w *world) {
			w.Queues = []Queue{{Name: "ann's mail", Dead: 2, Sample: func() (Start, string) { return Start{Since: ago(3)}, "no\nroute" }}}
		}, ids: "dead_letters/ann%27s%20mail", has: []string{since(3), "no route", `queue replay 'ann'\\''s mail'`}},
	})
}

func TestShellWord(t *testing.T) {
	for name, want := range map[string]string{"/jobs/a-1": "/jobs/a-1", "": "''", "a $b c": "'a $b c'", "a\n'\\": `$'a\n\'\\'`} {
		if got := termescape.ShellWord(name); got != want {
			t.Errorf("termescape.ShellWord(%q) = %s, want %s", name, got, want)
		}
	}
}

func TestIndexFollowsSnapshots(t *testing.T) {
	var x Index
	var instances []registry.Instance
	for i := range 3 {
		instances = append(instances, registry.Instance{NS: "default", Svc: fmt.Sprint("s", i), ID: "a"})
	}
	healthy := catalog.NewSnapshot(1, instances...)
	failed := healthy.WithHealth(instances[1].Ref(), &registry.Health{Status: registry.StatusCritical})
	for i, snap := range []*catalog.Snapshot{nil, healthy, failed, failed, healthy, failed.WithHealth(instances[1].Ref(), nil)} {
		if got := x.Unwell(snap); (snap == failed) != (len(got) == 1 && got[0].Name == "s1") || len(got) > 1 {
			t.Errorf("step %d: %v", i, got)
		}
	}
}
