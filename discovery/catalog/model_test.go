package catalog

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/sdk"
)

// modelStore holds the registry's keys at one revision. It also records the revision at which each
// service last changed visibly.
type modelStore struct {
	rev     int64
	keys    map[string]sdk.KV
	facts   facts
	changed map[ServiceName]int64
}

func (s modelStore) with(ev sdk.Event) modelStore {
	n := modelStore{rev: s.rev + 1, keys: maps.Clone(s.keys), changed: maps.Clone(s.changed)}
	n.keys[ev.KV.Key] = ev.KV
	if ev.Type == sdk.Delete {
		delete(n.keys, ev.KV.Key)
	}
	n.facts = factsOfKeys(n.keys)
	for _, name := range modelServices {
		if n.facts[name.String()] != s.facts[name.String()] {
			n.changed[name] = n.rev
		}
	}
	return n
}

// catalogModel sends events to a mirror, as a feed would. It compares each resulting snapshot with
// the expected state in its modelStore.
type catalogModel struct {
	modelStore
	past    []modelStore
	unsent  []sdk.Event
	touched map[ServiceName]bool // the services that the unsent events may concern
	mirror  *mirror
	told    []Change
	shown   facts // what the last snapshot showed
}

// playCatalog runs a random sequence of changes. The argument odd is an arbitrary value, which some
// of the changes store under keys of every kind.
func playCatalog(h *modeltest.History, odd []byte) error {
	m := &catalogModel{touched: map[ServiceName]bool{}}
	m.modelStore = modelStore{rev: 1, keys: map[string]sdk.KV{}, facts: factsOfKeys(nil), changed: map[ServiceName]int64{}}
	m.restart()
	err := m.publish(true, m.mirror.Commit)
	for s, more := h.Next(); more && err == nil; s, more = h.Next() {
		switch op := s[0] % 32; {
		case op < 22:
			m.write(h, s, odd)
		case op == 22 && s[2]&1 == 0:
			m.wipe(h, []string{"/n1/", "/n1/b", "/health/", "/inst/"}[s[1]%4])
		case op < 27 || s[3]&1 == 0:
			// Usually send incremental changes. A full listing would hide errors in earlier
			// incremental updates.
			h.Logf("the changes arrive")
			err = m.publish(false, m.mirror.Commit)
		case op < 30:
			h.Logf("the store is listed resync")
			err = m.publish(true, m.mirror.Commit)
		case op == 30 && len(m.past) > 2:
			h.Logf("the changes arrive, and the store is restored")
			if err = m.publish(false, m.mirror.Commit); err == nil {
				err = m.fork(h, 2)
			}
		case len(m.past) > 0:
			h.Logf("the catalog restarts from its file, and finds a store with another last change")
			m.restart()
			if err = m.publish(true, func(rev int64) { m.mirror.Remember(rev, time.Unix(7, 0)) }); err == nil {
				err = m.fork(h, 1)
			}
		}
	}
	return err
}

func (m *catalogModel) restart() {
	m.mirror, m.shown = newMirror(newCatalog(Config{OnChange: func(ch Change) { m.told = append(m.told, ch) }})), nil
}

// fork simulates a restore from a backup. It undoes the given number of recent changes. It then
// repeats the first undone change with the same key and revision, but with a different value.
func (m *catalogModel) fork(h *modeltest.History, undone int) error {
	lost, n := m.keys, len(m.past)-undone
	m.modelStore, m.past = m.past[n], m.past[:n]
	for _, kv := range lost {
		if kv.ModRevision == m.rev+1 {
			kv.Value = []byte(`{"dns_ttl":9,"status":"WARNING","weight":9}`)
			m.apply(h, sdk.Event{KV: kv})
			break
		}
	}
	return m.publish(true, m.mirror.Commit)
}

func (m *catalogModel) write(h *modeltest.History, s modeltest.Step, odd []byte) {
	choices := int(s[2])<<8 | int(s[3])
	pick := func(of ...string) string {
		defer func() { choices /= len(of) }()
		return of[choices%len(of)]
	}
	name := modelServices[max(0, int(s[1]%5)-2)] // choose the first service most often
	ref := registry.Ref{NS: name.NS, Svc: name.Name, ID: pick(modelIDs...)}
	concerned := []ServiceName{name}
	var key, value string
	switch op := s[0] % 32; {
	case op < 8:
		key, value = ref.InstanceKey(), fmt.Sprintf(`{"node":%q,"endpoints":%s}`, pick(modelNodes...), pick(`"none"`,
			`[{"name":"http","addr":"10.0.0.1","port":80}]`, `[{"name":"http","addr":"2001:db8::2","port":80}]`,
			`[{"name":"http","proto":"udp","addr":"10.0.0.1","port":80}]`, `[{"name":"dns","addr":"10.0.0.1","port":80}]`,
			`[{"addr":"db.example","port":1},{"name":"http","proto":"tcp","addr":"2001:db8::2","port":2},{"name":"dns","addr":"::ffff:10.0.0.1","port":3}]`))
	case op < 12:
		key, value = ref.HealthKey(), fmt.Sprintf(`{"status":%q,"checks":{"c":%q}}`, pick("PASSING", "WARNING", "CRITICAL", "CRITICAL", "CRITICAL"), pick("PASSING", "WARNING"))
	case op < 14:
		key, value = ref.OverrideKey(), fmt.Sprintf(`{"admin":%q,"weight":%s}`, pick("drain", "maintenance", "", ""), pick("0", "7"))
	case op < 17:
		key = registry.ServiceKey(ref.NS, ref.Svc)
		value = fmt.Sprintf(`{"protect_threshold":%s,"aliases":[%q,%q]}`, pick("0", "0.5", "0.5", "1"), pick(modelAliases...), pick(modelAliases...))
	case op < 19:
		key, value, concerned = registry.SuspectMark+pick("1", "2"), pick("{}", "{}", ""), modelServices
	case op < 21:
		key, value, concerned = registry.NodeOverrideKey(pick("h1", "h2")), pick(`{"admin":"drain"}`,
			`{"admin":"maintenance"}`, "", ""), modelServices
	default:
		key, value, concerned = pick(linkstate.NameKey, ref.NoteKey()), pick("us", "eu"), nil
	}
	ev := sdk.Event{KV: sdk.KV{Key: key, Value: []byte(value), ModRevision: m.rev + 1, Lease: 1 + int64(s[1]&1)}}
	if value == "" || s[0]>>5 < 2 {
		ev.Type, ev.KV.Value, ev.KV.Lease = sdk.Delete, nil, 0
	} else if s[1]>>4 == 0 {
		ev.KV.Value = odd
	}
	for _, name := range concerned {
		m.touched[name] = true
	}
	m.apply(h, ev)
}

// wipe deletes the keys that contain the given substring.
func (m *catalogModel) wipe(h *modeltest.History, part string) {
	for _, key := range slices.Sorted(maps.Keys(m.keys)) {
		_, ref, _ := registry.ParseKey(key)
		if strings.Contains(key, part) {
			m.touched[ServiceName{ref.NS, ref.Svc}] = true
			m.apply(h, sdk.Event{Type: sdk.Delete, KV: sdk.KV{Key: key, ModRevision: m.rev + 1}})
		}
	}
}

func (m *catalogModel) apply(h *modeltest.History, ev sdk.Event) {
	h.Logf("%d: %s = %s, lease %d", ev.KV.ModRevision, ev.KV.Key, ev.KV.Value, ev.KV.Lease)
	m.past, m.modelStore, m.unsent = append(m.past, m.modelStore), m.with(ev), append(m.unsent, ev)
}

// publish builds a snapshot from the unsent events or from a listing, and checks it.
func (m *catalogModel) publish(resync bool, commit func(rev int64)) error {
	old := m.mirror.c.Snapshot()
	if resync {
		m.unsent = nil
		for _, key := range slices.Sorted(maps.Keys(m.keys)) {
			m.unsent = append(m.unsent, sdk.Event{KV: m.keys[key]})
		}
	}
	m.mirror.Begin(resync)
	for _, ev := range m.unsent {
		m.mirror.Apply(ev)
	}
	commit(m.rev)
	defer func() { m.unsent, m.told, m.shown, m.touched = nil, nil, m.facts, map[ServiceName]bool{} }()
	now := m.mirror.c.Snapshot()
	if err := factsOf(now).equal(m.facts); err != nil {
		return err
	}
	if now.Rev() != m.rev || now.SyncedAt().IsZero() || !resync && !now.SyncedAt().Equal(old.SyncedAt()) {
		return fmt.Errorf("revision %d, synced at %v", now.Rev(), now.SyncedAt())
	}
	if old != nil {
		if err := factsOf(old).equal(m.shown); err != nil {
			return fmt.Errorf("the last snapshot has changed: %w", err)
		}
		for _, ip := range modelAddrs {
			if at := "at " + ip.String(); old.At(ip).Same(now.At(ip)) && m.facts[at] != m.shown[at] {
				return fmt.Errorf("nothing is said to have changed %s", at)
			}
		}
	}
	if err := m.checkRevisions(old, now, resync); err != nil {
		return err
	}
	return m.checkChange(old, now, resync)
}

// checkRevisions checks that no service has changed since the revision that Snapshot.ServiceRev
// reports for it. Resumed streams rely on that.
func (m *catalogModel) checkRevisions(old, now *Snapshot, resync bool) error {
	for _, n := range modelServices {
		rev, v := now.ServiceRev(n.NS, n.Name), now.Service(n.NS, n.Name)
		if rev < m.changed[n] || rev > m.rev {
			return fmt.Errorf("%v is said to be unchanged since %d, and changed at %d", n, rev, m.changed[n])
		}
		if v == nil {
			continue
		}
		if !resync && !m.touched[n] && (v != old.Service(n.NS, n.Name) || rev != old.ServiceRev(n.NS, n.Name)) {
			return fmt.Errorf("%v has a new view or revision without a change", n)
		}
		for _, i := range v.WithWorkers() {
			ref := i.Instance.Ref()
			if least := max(m.keys[ref.InstanceKey()].ModRevision, m.keys[ref.HealthKey()].ModRevision); i.Rev < least || i.Rev > v.Rev {
				return fmt.Errorf("%v has revision %d, want %d to %d", ref, i.Rev, least, v.Rev)
			}
		}
	}
	return nil
}

// checkChange checks what OnChange reported. It must report exactly the services whose views have
// changed. It must also be called if the data centre's name has changed.
func (m *catalogModel) checkChange(old, now *Snapshot, resync bool) error {
	ch := Change{Old: old, New: now}
	if len(m.told) > 0 {
		ch = m.told[0]
	}
	if due := resync || len(ch.Services) > 0 || old.DC() != now.DC(); due != (len(m.told) == 1) || ch.Old != old || ch.New != now || ch.Resync != resync {
		return fmt.Errorf("OnChange reported %+v", m.told)
	}
	for _, n := range modelServices {
		var was *ServiceView
		if old != nil {
			was = old.Service(n.NS, n.Name)
		}
		is, told := now.Service(n.NS, n.Name), strings.Count(fmt.Sprint(ch.Services), n.String())
		if was != is && told != 1 || was == is && is != nil && told != 0 {
			return fmt.Errorf("OnChange reported %v; %v has a new view: %t", ch.Services, n, was != is)
		}
	}
	return nil
}

func TestSnapshotsMatchTheModel(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 200, Runs: 28}, func(_ *testing.T, h *modeltest.History) error { return playCatalog(h, []byte("bad")) })
}

// FuzzChanges lets the fuzzer choose a sequence of changes. The fuzzer also chooses a value, which
// some changes store under keys of every kind.
func FuzzChanges(f *testing.F) {
	f.Add([]byte{64, 1, 2, 3, 250, 100}, []byte(`{"node":"h1","state":"DRAINING"}`))
	f.Add([]byte("some more of these choices"), []byte(`{"status":"STARTING","ns":"n1"}`))
	f.Add([]byte{}, []byte("{"))
	f.Fuzz(func(t *testing.T, script, value []byte) {
		h := modeltest.Of(script, 300)
		if err := playCatalog(h, value); err != nil {
			t.Fatalf("%v\n%s", err, h.Log())
		}
	})
}
