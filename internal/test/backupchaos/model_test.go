package backupchaos

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/sdk"
)

// A state maps each thing in a cluster, such as "user bob", to a description of it.
type state map[string]string

// A change sets a thing, or removes it if the value is empty. The state at revision from is the
// first that may include the change, and the state at revision by is the first that must.
type change struct {
	thing, value string
	from, by     int64
}

// A model holds all changes of a cluster. The changes of each thing are in order.
type model struct {
	mu      sync.Mutex
	changes []change
	watched int64            // all changes of keys up to this revision are known
	ends    map[string]int64 // for each key that dies with its lease, the lease
}

func describeKey(value []byte, create, mod, version, lease int64) string {
	return fmt.Sprintf("%q create %d mod %d version %d lease %d", value, create, mod, version, lease)
}

func leaseThing(id int64) string { return fmt.Sprint("lease ", id) }

// observe records the events of a watch.
func (m *model) observe(events []sdk.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range events {
		kv, value := e.KV, ""
		if e.Type == sdk.Put {
			value = describeKey(kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
			if strings.HasPrefix(kv.Key, leasedPrefix) {
				m.ends[kv.Key] = kv.Lease
			}
		} else if id, ok := m.ends[kv.Key]; ok {
			m.changes = append(m.changes, change{leaseThing(id), "", kv.ModRevision, kv.ModRevision})
		}
		m.changes = append(m.changes, change{"key " + kv.Key, value, kv.ModRevision, kv.ModRevision})
		m.watched = kv.ModRevision
	}
}

// record adds a change that made no revision, and was applied when the store's revision was between
// low and high. A restore of a revision stops at the command that made it, so only the next
// revision includes such a change.
func (m *model) record(thing, value string, low, high int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.changes = append(m.changes, change{thing, value, low + 1, high + 1})
}

func (m *model) revision() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.watched
}

// certain returns the revisions from first to last at which the model knows the exact state.
func (m *model) certain(first, last int64) (revisions []int64) {
	unknown := map[int64]bool{}
	for _, c := range m.changes {
		for rev := c.from; rev < c.by; rev++ {
			unknown[rev] = true
		}
	}
	for rev := first; rev <= last; rev++ {
		if !unknown[rev] {
			revisions = append(revisions, rev)
		}
	}
	return revisions
}

// at returns the state at a revision that is certain.
func (m *model) at(rev int64) state {
	s := state{"revision": fmt.Sprint(rev)}
	for _, c := range m.changes {
		if c.by <= rev {
			s[c.thing] = c.value
		}
	}
	maps.DeleteFunc(s, func(_, value string) bool { return value == "" })
	return s
}

// stateOf describes a restored state in the model's terms.
func stateOf(v *machine.View) (state, error) {
	s := state{"revision": fmt.Sprint(v.KV.Rev())}
	if rev := v.KV.CompactRev(); rev > 0 {
		s["compaction"] = fmt.Sprint(rev)
	}
	err := v.KV.RangeEach(mvcc.RangeOptions{Key: []byte{0}, End: []byte{0}}, func(r mvcc.Record) bool {
		s["key "+string(r.Key())] = describeKey(r.Value(), r.CreateRevision(), r.ModRevision(), r.Version(), r.Lease())
		if id := r.Lease(); id != 0 && !slices.ContainsFunc(v.Leases.Keys(id), func(k []byte) bool { return string(k) == string(r.Key()) }) {
			s["attachment of "+string(r.Key())] = "absent"
		}
		return true
	})
	v.Leases.Each(func(l lease.Lease) bool {
		if l.ID < maxOwnLease {
			s[leaseThing(l.ID)] = fmt.Sprint("ttl ", l.TTL)
		}
		return true
	})
	for _, u := range v.Auth.Users() {
		s["user "+string(u.Name)] = fmt.Sprint("roles ", u.Roles)
	}
	for _, r := range v.Auth.Roles() {
		s["role "+string(r.Name)] = describeRole(r.KeyPermission...)
	}
	for _, q := range v.Quotas {
		s["quota "+q.Prefix] = fmt.Sprint(q.Limit)
		var used machine.Amount
		for thing := range s {
			if key, ok := strings.CutPrefix(thing, "key "); ok && strings.HasPrefix(key, q.Prefix) {
				r, _ := v.KV.Get([]byte(key))
				used.Bytes, used.Keys = used.Bytes+int64(len(key)+len(r.Value())), used.Keys+1
			}
		}
		if used != q.Used {
			s["usage of "+q.Prefix] = fmt.Sprint(q.Used, " instead of ", used)
		}
	}
	return s, err
}

// diff returns the first few differences between two states, or "".
func diff(got, want state) string {
	all := maps.Clone(got)
	maps.Copy(all, want)
	var lines []string
	for _, thing := range slices.Sorted(maps.Keys(all)) {
		if got[thing] != want[thing] && len(lines) < 10 {
			lines = append(lines, fmt.Sprintf("%s: restored [%s], want [%s]", thing, got[thing], want[thing]))
		}
	}
	return strings.Join(lines, "\n")
}
