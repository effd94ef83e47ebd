package hosts

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

const (
	liveLease = iota + 1
	suspectLease
	goneLease
)

func lookUpLease(id int64) (exists, suspect bool) {
	return id == liveLease || id == suspectLease, id == suspectLease
}

func instance(node, svc, owner string, lease int64) registry.Record {
	in := registry.Instance{
		NS: "default", Svc: svc, ID: node, Node: node, Owner: owner,
		Endpoints: []registry.Endpoint{{Addr: "10.0.0.9", Port: 80}},
	}
	return registry.Record{Ref: in.Ref(), Instance: in, Lease: lease}
}

func entry(name string, h hostrecord.Host) *Entry[hostrecord.Host] {
	return NewEntry[hostrecord.Host](name, hostrecord.Encode(h), 1)
}

func TestStateCombinesRecordAndInstances(t *testing.T) {
	then := time.Unix(1e9, 0)
	malformed := NewEntry[hostrecord.Host]("a", []byte(`{"v":1,"addr":"x","services":7}`), 1)
	lost := entry("a", hostrecord.Host{Lease: goneLease, Lost: then})
	for name, c := range map[string]struct {
		record    *Entry[hostrecord.Host]
		instances []registry.Record
		state     hostrecord.State
		recorded  bool
	}{
		"no services":      {entry("a", hostrecord.Host{Lease: liveLease}), nil, hostrecord.Up, true},
		"overdue":          {entry("a", hostrecord.Host{Lease: suspectLease}), nil, hostrecord.Suspect, true},
		"before the sweep": {entry("a", hostrecord.Host{Lease: goneLease}), nil, hostrecord.Lost, true},
		"left":             {entry("a", hostrecord.Host{Left: then}), nil, hostrecord.Left, true},
		"registry behind":  {lost, []registry.Record{instance("a", "web", "a", goneLease)}, hostrecord.Lost, true},
		"another program": {
			lost, []registry.Record{instance("a", "web", "sdk", liveLease)}, hostrecord.Lost, true,
		},
		"downgraded agent": {lost, []registry.Record{instance("a", "web", "a", liveLease)}, hostrecord.Up, false},
		"inferred and returned": {
			entry("a", hostrecord.Host{Inferred: true, Lost: then}),
			[]registry.Record{instance("a", "web", "sdk", liveLease)},
			hostrecord.Up, false,
		},
		"old agent": {
			nil,
			[]registry.Record{instance("a", "db", "", suspectLease), instance("a", "web", "a", liveLease)},
			hostrecord.Up, false,
		},
		"old agent, overdue": {
			nil,
			[]registry.Record{instance("a", "db", "", 0), instance("a", "web", "a", suspectLease)},
			hostrecord.Suspect, false,
		},
		"permanent":        {nil, []registry.Record{instance("a", "db", "", 0)}, hostrecord.Up, false},
		"before a restore": {nil, []registry.Record{instance("a", "db", "a", goneLease)}, Unknown, false},
		"malformed":        {malformed, nil, Unknown, false},
		"malformed, running": {
			malformed, []registry.Record{instance("a", "web", "a", liveLease)}, hostrecord.Up, false,
		},
	} {
		s := Source{Registry: catalog.FromRecords(1, c.instances), Lease: lookUpLease}
		if c.record != nil {
			s.Records = append(s.Records, c.record)
		}
		if list := s.List(); len(list) != 1 || list[0].State != c.state || (list[0].Record != nil) != c.recorded {
			t.Errorf("%s: got %+v, want state %s and recorded %t", name, list, c.state, c.recorded)
		}
	}
}

func TestListOmitsWhatTheCallerMayNotRead(t *testing.T) {
	worker := instance("d", "jobs", "d", liveLease)
	worker.Instance.Worker, worker.Instance.Endpoints = true, nil
	s := Source{
		Records: []*Entry[hostrecord.Host]{
			entry("a", hostrecord.Host{Lease: liveLease, Addr: "10.0.0.1", Services: []string{"db", "web"}}),
			entry("b", hostrecord.Host{}),
		},
		Registry: catalog.FromRecords(1, []registry.Record{
			instance("a", "db", "a", liveLease), instance("c", "db", "c", liveLease),
			worker, instance("a", "web", "a", liveLease),
		}),
		Lease: lookUpLease,
	}
	for granted, want := range map[string]string{
		"/":                            "a 10.0.0.1 [db web];b  [];c 10.0.0.9 [db];d  [jobs];",
		"/muster/v1/inst/default/web/": "a 10.0.0.9 [web];",
		"/muster/hosts/b":              "b  [];",
		"/other/":                      "",
	} {
		s.Readable = func(r interval.Range) bool { return strings.HasPrefix(r.Begin(), granted) }
		got := ""
		for _, h := range s.List() {
			got += fmt.Sprintf("%s %s %v;", h.Name, h.Address(), h.Services())
		}
		if got != want {
			t.Errorf("with a grant for %s: got %q, want %q", granted, got, want)
		}
	}
}

func TestIndexFollowsTheStore(t *testing.T) {
	var x Index
	store := mvcc.New()
	write := func(name, release string) {
		tx := store.Begin()
		key := []byte(hostrecord.HostKey(name))
		if release == "" {
			tx.DeleteRange(key, nil, nil)
		} else {
			tx.Put(key, hostrecord.Encode(hostrecord.Host{Release: release}), 0)
		}
		tx.Commit()
	}
	expect := func(v *machine.View, want ...string) []*Entry[hostrecord.Host] {
		t.Helper()
		var got []string
		entries := x.Hosts(v)
		for _, e := range entries {
			got = append(got, e.Name+e.Record.Release)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
		return entries
	}
	write("a", "1")
	write("b", "1")
	write("c", "1")
	old := &machine.View{KV: store.Publish()}
	before := expect(old, "a1", "b1", "c1")

	write("a", "")
	write("b", "2")
	if err := store.Compact(store.Rev()); err != nil {
		t.Fatal(err)
	}
	for store.CompactStep(100) {
	}
	if after := expect(&machine.View{KV: store.Publish()}, "b2", "c1"); after[1] != before[2] {
		t.Error("an unchanged record was decoded again")
	}
	expect(old, "a1", "b1", "c1")

	store = mvcc.New()
	write("a", "3")
	write("b", "3")
	write("c", "3")
	expect(&machine.View{KV: store.Publish(), History: historyid.ID{Lineage: 1}}, "a3", "b3", "c3")
}

func TestAHostIsSilentIfTheLeasesThatShowItRunningAreMarked(t *testing.T) {
	heard, marked := instance("a", "db", "sdk", goneLease+1), instance("a", "web", "a", liveLease)
	marked.Suspect, marked.SuspectEarly = true, true
	other := heard
	other.Suspect, other.SuspectEarly = true, true
	agent := []*Entry[hostrecord.Host]{entry("a", hostrecord.Host{Lease: liveLease})}

	for name, c := range map[string]struct {
		records   []*Entry[hostrecord.Host]
		instances []registry.Record
		silent    bool
	}{
		"silent agent":      {agent, []registry.Record{heard, marked}, true},
		"silent program":    {agent, []registry.Record{other}, false},
		"no instances":      {agent, nil, false},
		"silent registrars": {nil, []registry.Record{other, marked}, true},
		"one is heard":      {nil, []registry.Record{heard, marked}, false},
	} {
		s := Source{Records: c.records, Registry: catalog.FromRecords(1, c.instances), Lease: lookUpLease}
		if h, _ := s.Get("a"); h.State != hostrecord.Up || h.Silent != c.silent {
			t.Errorf("%s: got %+v, want a host that is up, with Silent %t", name, h, c.silent)
		}
	}
}
