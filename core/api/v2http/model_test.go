package v2http_test

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"
)

// model is the specification of the shared keyspace. It describes the effect of v2 and v3 requests
// in terms of v3 keys and leases, without users.
type model struct {
	now         time.Time
	rev         int64
	keys        map[string]record
	leases      map[int64]*lease   // each v2 node with a TTL has its own lease, with a negative ID
	own         int64              // the last negative lease ID used
	events      []modelEvent       // all v2 events so far
	seen        int                // number of events already compared with the watch streams
	deletedWith map[int64][]string // the keys deleted with a directory, by revision
}

type record struct {
	value             string
	created, modified int64
	lease             int64
	// v2 is set if the key was written through v2. If such a key is a directory marker, the end of
	// its lease also deletes the directory's contents.
	v2 bool
}

type lease struct {
	ttl      time.Duration
	end      time.Time
	reported time.Time // the expiration that a v2 node reports
}

// A modelEvent is a v2 event. The key of a directory ends in a slash.
type modelEvent struct {
	rev         int64
	action, key string
	prevRev     int64 // the revision of the previous value
}

// visible reports whether a v2 watcher of the path p receives the event e. If the event deletes a
// directory above p, the watcher receives it only if a key at or below p was deleted too.
func (m *model) visible(e modelEvent, p string, recursive bool) bool {
	at, below := strings.TrimSuffix(e.key, "/"), strings.TrimSuffix(p, "/")+"/"
	return at == p || recursive && strings.HasPrefix(at, below) && !strings.Contains(at[len(below)-1:], "/_") ||
		strings.HasPrefix(p, at+"/") && slices.ContainsFunc(m.deletedWith[e.rev], func(k string) bool { return k == p || strings.HasPrefix(k, below) })
}

// A write is a v2 request with its expected result.
type write struct {
	method, path, value     string
	dir, recursive, refresh bool
	ttl                     string // seconds, or empty
	prevExist               string // true, false or empty
	prevValue               string
	prevIndex               int64

	refused int    // the error's code, or 0
	action  string // the expected action
	did     modelEvent
}

func (m *model) isDir(p string) bool { return p == "/" || len(m.below(p)) > 0 }

func (m *model) isValue(p string) bool {
	_, ok := m.keys[p]
	return ok && !m.isDir(p)
}

// below lists the keys that begin with a directory's path, in order.
func (m *model) below(p string) []string {
	all := slices.Sorted(maps.Keys(m.keys))
	return slices.DeleteFunc(all, func(k string) bool { return !strings.HasPrefix(k, strings.TrimSuffix(p, "/")+"/") })
}

// throughValue reports whether any ancestor of the path p holds a value instead of being a
// directory.
func (m *model) throughValue(p string) bool {
	for p != "/" {
		if p = path.Dir(p); m.isValue(p) {
			return true
		}
	}
	return false
}

// put stores a key and returns the resulting event.
func (m *model) put(action, key string, r record, newLife bool) modelEvent {
	m.rev++
	r.created, r.modified = m.rev, m.rev
	old, ok := m.keys[key]
	if ok && !newLife {
		r.created = old.created
	}
	m.keys[key] = r
	return modelEvent{m.rev, action, key, ofValue(key, old)}
}

func ofValue(key string, r record) int64 {
	if strings.HasSuffix(key, "/") {
		return 0
	}
	return r.modified
}

// remove deletes keys in one revision. It records no event for a directory's marker key if the
// directory still contains other keys.
func (m *model) remove(action string, keys ...string) {
	keys = slices.DeleteFunc(keys, func(k string) bool { _, ok := m.keys[k]; return !ok })
	if len(keys) == 0 {
		return
	}
	m.rev++
	was := maps.Clone(m.keys)
	for _, k := range keys {
		delete(m.keys, k)
	}
	for _, k := range keys {
		if p, dir := strings.CutSuffix(k, "/"); !dir || !m.isDir(p) {
			m.events = append(m.events, modelEvent{m.rev, action, k, ofValue(k, was[k])})
		}
	}
}

// leaseKeys returns the sorted keys of a lease.
func (m *model) leaseKeys(id int64) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m.keys)), func(k string) bool { return m.keys[k].lease != id })
}

// end revokes a lease and deletes its keys, including the contents of v2 directories.
func (m *model) end(id int64) {
	keys := m.leaseKeys(id)
	delete(m.leases, id)
	if len(keys) == 1 && strings.HasSuffix(keys[0], "/") && m.keys[keys[0]].v2 {
		m.removeDir("expire", strings.TrimSuffix(keys[0], "/"))
		return
	}
	m.remove("expire", keys...)
}

func (m *model) removeDir(action, p string) {
	m.rev++
	m.deletedWith[m.rev] = m.below(p)
	for _, k := range m.deletedWith[m.rev] {
		delete(m.keys, k)
	}
	m.events = append(m.events, modelEvent{m.rev, action, p + "/", 0})
}

// preserveParent adds a marker key to the parent directory of p if deleting p has left that
// directory empty. Adding the marker causes no event.
func (m *model) preserveParent(p string) {
	if dir := path.Dir(p); dir != "/" && !m.isDir(dir) {
		m.keys[dir+"/"] = record{created: m.rev, modified: m.rev, v2: true}
	}
}

// advance moves the clock to now and expires leases.
func (m *model) advance(now time.Time) {
	m.now = now
	byEnd := func(a, b int64) int { return m.leases[a].end.Compare(m.leases[b].end) }
	for _, id := range slices.SortedFunc(maps.Keys(m.leases), byEnd) {
		if m.leases[id].end.Before(now) {
			m.end(id)
		}
	}
}

// expiresAlone reports whether a lease granted now with this TTL would expire at a different time
// from all other leases. This matters because leases that expire together share one revision.
func (m *model) expiresAlone(ttl time.Duration) bool {
	for _, l := range m.leases {
		if l.end.Equal(m.now.Add(ttl)) {
			return false
		}
	}
	return true
}

func (m *model) grant(id int64, ttl time.Duration) {
	m.leases[id] = &lease{ttl, m.now.Add(ttl), m.now.Add(ttl)}
}

// do applies a write to the model, and stores the expected response in the write.
func (m *model) do(a *write) {
	conditional := a.prevValue != "" || a.prevIndex != 0
	there := m.isDir(a.path) || m.isValue(a.path)
	switch {
	case a.path == "/" && a.method != "POST":
		a.refused = 107
	case m.throughValue(a.path):
		a.refused = 104
	case a.method == "POST" && m.isValue(a.path):
		a.refused = 104
	case a.method == "POST":
		a.path = fmt.Sprintf("%s/%020d", strings.TrimSuffix(a.path, "/"), m.rev+1)
		m.create(a, "create")
	case a.method == "PUT" && a.prevExist == "false" && there:
		a.refused = 105
	case a.method == "PUT" && a.prevExist == "false":
		m.create(a, "create")
	case a.method == "PUT" && a.prevExist == "" && !conditional && m.isDir(a.path):
		a.refused = 102
	case a.method == "PUT" && a.prevExist == "" && !conditional && (there || !a.refresh):
		m.create(a, "set")
	case !there:
		a.refused = 100
	case m.isDir(a.path):
		m.doDir(a, conditional)
	case a.prevValue != "" && m.keys[a.path].value != a.prevValue || a.prevIndex != 0 && m.keys[a.path].modified != a.prevIndex:
		a.refused = 101
	case a.method == "DELETE":
		a.action = "delete"
		if conditional {
			a.action = "compareAndDelete"
		}
		was := m.keys[a.path].lease
		m.remove(a.action, a.path)
		a.did = m.events[len(m.events)-1]
		m.preserveParent(a.path)
		m.revokeUnused(was)
	default:
		a.action = "update"
		if conditional {
			a.action = "compareAndSwap"
		}
		m.write(a, a.path, false)
	}
}

// doDir changes or deletes an existing directory.
func (m *model) doDir(a *write, conditional bool) {
	inside := m.below(a.path)
	switch {
	case conditional, a.method == "PUT" && a.value != "", a.method == "DELETE" && !a.dir && !a.recursive:
		a.refused = 102
	case a.method == "PUT":
		a.action, a.value = "update", ""
		m.write(a, a.path+"/", false)
	case !a.recursive && !slices.Equal(inside, []string{a.path + "/"}):
		a.refused = 108
	default:
		a.action = "delete"
		was := m.keys[a.path+"/"].lease
		m.removeDir(a.action, a.path)
		a.did = m.events[len(m.events)-1]
		m.preserveParent(a.path)
		m.revokeUnused(was)
	}
}

// create creates a value or a directory at the request's path.
func (m *model) create(a *write, action string) {
	a.action = action
	if !a.dir {
		m.write(a, a.path, true)
		return
	}
	was := m.keys[a.path]
	delete(m.keys, a.path)
	a.value, a.did.prevRev = "", was.modified
	m.write(a, a.path+"/", true)
	m.revokeUnused(was.lease)
}

// write stores the request's value. A refresh keeps the old value and causes no event.
func (m *model) write(a *write, key string, newLife bool) {
	old := m.keys[key]
	r := record{value: a.value, v2: true}
	if a.refresh && !strings.HasSuffix(key, "/") {
		r.value = old.value
	}
	if a.ttl != "" {
		ttl, _ := time.ParseDuration(a.ttl + "s")
		m.own--
		r.lease = m.own
		m.grant(m.own, ttl)
	}
	did := m.put(a.action, key, r, newLife)
	did.prevRev = max(did.prevRev, a.did.prevRev)
	a.did = did
	if !a.refresh || a.action == "create" {
		m.events = append(m.events, did)
	}
	if a.ttl == "0" {
		m.end(r.lease)
	}
	m.revokeUnused(old.lease)
}

// revokeUnused revokes the lease of a v2 node that no longer needs it.
func (m *model) revokeUnused(id int64) {
	if id < 0 && len(m.leaseKeys(id)) == 0 {
		delete(m.leases, id)
	}
}

// left returns the TTL in seconds that a v2 node reports.
func (m *model) left(key string) string {
	if id := m.keys[key].lease; id < 0 && m.leases[id].reported.After(m.now) {
		return fmt.Sprintf(" for %d s", (m.leases[id].reported.Sub(m.now)+time.Second-1)/time.Second)
	}
	return ""
}

// list returns the recursive v2 listing of dir: values with their contents, and directories with a
// trailing slash.
func (m *model) list(dir string) []string {
	seen := map[string]bool{}
	for _, k := range m.below(dir) {
		at := strings.TrimSuffix(dir, "/")
		// The key of a directory marker ends in a slash, so its last part is empty.
		parts := strings.Split(strings.TrimPrefix(k, at+"/"), "/")
		for i, part := range parts {
			if part == "" || strings.HasPrefix(part, "_") {
				break
			}
			if at += "/" + part; i < len(parts)-1 || m.isDir(at) {
				seen[at+"/"+m.left(at+"/")] = true
			} else {
				seen[at+"="+m.keys[at].value+m.left(at)] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(seen))
}

// v3 returns the v3 view: keys with their revisions, and leases with their remaining TTLs and keys.
func (m *model) v3() []string {
	var out []string
	for k, r := range m.keys {
		out = append(out, fmt.Sprintf("%s=%s since %d, of %d", k, r.value, r.created, r.modified))
	}
	for id, l := range m.leases {
		out = append(out, leaseLine(id, l.ttl, max(0, l.end.Sub(m.now)), m.leaseKeys(id)))
	}
	slices.Sort(out)
	return out
}

func leaseLine(id int64, ttl, left time.Duration, keys []string) string {
	name := fmt.Sprint(id)
	if id < 0 {
		name = "of a node"
	}
	return fmt.Sprintf("lease %s: %v of %v left, with %q", name, left.Truncate(time.Second), ttl, keys)
}
