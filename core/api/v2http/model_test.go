package v2http_test

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"
)

// model is the keyspace as both versions promise it: what a request of either does, said in terms of v3's keys and leases. It has no users.
type model struct {
	now    time.Time
	rev    int64
	keys   map[string]record
	leases map[int64]*lease   // each node of v2 that has a TTL has one of its own, with an id below 0
	own    int64              // the last of those
	told   []told             // what has happened, in v2's words
	seen   int                // how much of that followers have been asked for
	went   map[int64][]string // what went with a directory, by revision
}

type record struct {
	value             string
	created, modified int64
	lease             int64
	v2                bool // v2 wrote it: a directory's key then stands for all that lies in it
}

type lease struct {
	ttl  time.Duration
	end  time.Time
	says time.Time // when a node of v2 says that it ends
}

// told is an event. The key of a directory ends in a slash.
type told struct {
	rev         int64
	action, key string
	was         int64 // the revision of the value that was there before
}

// visible tells whether who watches p by v2 hears of it. Who watches what lies in a directory that goes does, if there was anything.
func (m *model) visible(e told, p string, recursive bool) bool {
	at, below := strings.TrimSuffix(e.key, "/"), strings.TrimSuffix(p, "/")+"/"
	return at == p || recursive && strings.HasPrefix(at, below) && !strings.Contains(at[len(below)-1:], "/_") ||
		strings.HasPrefix(p, at+"/") && slices.ContainsFunc(m.went[e.rev], func(k string) bool { return k == p || strings.HasPrefix(k, below) })
}

// write is a request of v2, and what is to become of it.
type write struct {
	method, path, value     string
	dir, recursive, refresh bool
	ttl                     string // seconds, or nothing
	prevExist               string // true, false or nothing
	prevValue               string
	prevIndex               int64

	refused int    // the error's code, or 0
	action  string // what is done
	did     told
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

// throughValue tells whether a value stands on the way to p.
func (m *model) throughValue(p string) bool {
	for p != "/" {
		if p = path.Dir(p); m.isValue(p) {
			return true
		}
	}
	return false
}

// put gives the event that comes of it.
func (m *model) put(action, key string, r record, newLife bool) told {
	m.rev++
	r.created, r.modified = m.rev, m.rev
	old, ok := m.keys[key]
	if ok && !newLife {
		r.created = old.created
	}
	m.keys[key] = r
	return told{m.rev, action, key, ofValue(key, old)}
}

func ofValue(key string, r record) int64 {
	if strings.HasSuffix(key, "/") {
		return 0
	}
	return r.modified
}

// remove is one change, however many keys there are. Of a directory that stays although its own key goes nobody is told.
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
			m.told = append(m.told, told{m.rev, action, k, ofValue(k, was[k])})
		}
	}
}

// hanging lists the keys of a lease, in order.
func (m *model) hanging(id int64) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m.keys)), func(k string) bool { return m.keys[k].lease != id })
}

// end ends a lease and all keys that hang on it. With a directory of v2 goes all that lies in it.
func (m *model) end(id int64) {
	keys := m.hanging(id)
	delete(m.leases, id)
	if len(keys) == 1 && strings.HasSuffix(keys[0], "/") && m.keys[keys[0]].v2 {
		m.removeDir("expire", strings.TrimSuffix(keys[0], "/"))
		return
	}
	m.remove("expire", keys...)
}

func (m *model) removeDir(action, p string) {
	m.rev++
	m.went[m.rev] = m.below(p)
	for _, k := range m.went[m.rev] {
		delete(m.keys, k)
	}
	m.told = append(m.told, told{m.rev, action, p + "/", 0})
}

// leave has the directory stay in which p was the last: nobody is told that it gets a key of its own.
func (m *model) leave(p string) {
	if dir := path.Dir(p); dir != "/" && !m.isDir(dir) {
		m.keys[dir+"/"] = record{created: m.rev, modified: m.rev, v2: true}
	}
}

// pass lets time go by.
func (m *model) pass(now time.Time) {
	m.now = now
	byEnd := func(a, b int64) int { return m.leases[a].end.Compare(m.leases[b].end) }
	for _, id := range slices.SortedFunc(maps.Keys(m.leases), byEnd) {
		if m.leases[id].end.Before(now) {
			m.end(id)
		}
	}
}

// alone tells whether no other lease ends when one of that time would that began now: what ends together is one change.
func (m *model) alone(ttl time.Duration) bool {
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

// do carries a write out and notes in it what is to be answered.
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
		m.begin(a, "create")
	case a.method == "PUT" && a.prevExist == "false" && there:
		a.refused = 105
	case a.method == "PUT" && a.prevExist == "false":
		m.begin(a, "create")
	case a.method == "PUT" && a.prevExist == "" && !conditional && m.isDir(a.path):
		a.refused = 102
	case a.method == "PUT" && a.prevExist == "" && !conditional && (there || !a.refresh):
		m.begin(a, "set")
	case !there:
		a.refused = 100
	case m.isDir(a.path):
		m.doDir(a, conditional)
	case a.prevValue != "" && m.keys[a.path].value != a.prevValue || a.prevIndex != 0 && m.keys[a.path].modified != a.prevIndex:
		a.refused = 101
	case a.method == "DELETE":
		if a.action = "delete"; conditional {
			a.action = "compareAndDelete"
		}
		was := m.keys[a.path].lease
		m.remove(a.action, a.path)
		a.did = m.told[len(m.told)-1]
		m.leave(a.path)
		m.spare(was)
	default:
		if a.action = "update"; conditional {
			a.action = "compareAndSwap"
		}
		m.write(a, a.path, false)
	}
}

// doDir changes or deletes a directory that is there.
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
		a.did = m.told[len(m.told)-1]
		m.leave(a.path)
		m.spare(was)
	}
}

// begin has a new life begin at a path, as a value or as a directory in its place.
func (m *model) begin(a *write, action string) {
	if a.action = action; !a.dir {
		m.write(a, a.path, true)
		return
	}
	was := m.keys[a.path]
	delete(m.keys, a.path)
	a.value, a.did.was = "", was.modified
	m.write(a, a.path+"/", true)
	m.spare(was.lease)
}

// write puts what a request says. Who only refreshes leaves the value as it is, and nobody is told.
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
	did.was = max(did.was, a.did.was)
	if a.did = did; !a.refresh || a.action == "create" {
		m.told = append(m.told, did)
	}
	if a.ttl == "0" {
		m.end(r.lease)
	}
	m.spare(old.lease)
}

// spare ends the lease that a node of v2 had to itself and doesn't need any more.
func (m *model) spare(id int64) {
	if id < 0 && len(m.hanging(id)) == 0 {
		delete(m.leases, id)
	}
}

// left is how many seconds a node of v2 says that it has.
func (m *model) left(key string) string {
	if id := m.keys[key].lease; id < 0 && m.leases[id].says.After(m.now) {
		return fmt.Sprintf(" for %d s", (m.leases[id].says.Sub(m.now)+time.Second-1)/time.Second)
	}
	return ""
}

// list is what v2 shows of all that lies in a directory: values with theirs, directories with a slash.
func (m *model) list(dir string) []string {
	seen := map[string]bool{}
	for _, k := range m.below(dir) {
		at := strings.TrimSuffix(dir, "/")
		parts := strings.Split(strings.TrimPrefix(k, at+"/"), "/") // the last one of a directory's own key is empty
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

// v3 is what v3 shows: keys with their revisions, leases with what is left of them and their keys.
func (m *model) v3() []string {
	var out []string
	for k, r := range m.keys {
		out = append(out, fmt.Sprintf("%s=%s since %d, of %d", k, r.value, r.created, r.modified))
	}
	for id, l := range m.leases {
		out = append(out, leaseLine(id, l.ttl, max(0, l.end.Sub(m.now)), m.hanging(id)))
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
