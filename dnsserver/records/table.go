package records

import (
	"slices"
	"strings"

	"github.com/tidwall/btree"
)

// maxLookup bounds the records that one lookup visits.
const maxLookup = 2000

// Table is all records at one moment. It never changes, and neither may the records that it returns.
type Table struct {
	byKey   *btree.Map[string, *Record]
	byOwner *btree.Map[string, *Record] // owner, a space, key
	byZone  *btree.Map[string, *Record] // name servers: zone, a space, key
}

func newTable() *Table {
	return &Table{new(btree.Map[string, *Record]), new(btree.Map[string, *Record]), new(btree.Map[string, *Record])}
}

func (t *Table) add(r *Record) {
	t.byKey.Set(r.Key, r)
	t.byOwner.Set(r.Owner()+" "+r.Key, r)
	if zone := r.Zone(); zone != "" && r.Addr().IsValid() {
		t.byZone.Set(zone+" "+r.Key, r)
	}
}

func (t *Table) remove(key string) {
	if r, ok := t.byKey.Delete(key); ok {
		t.byOwner.Delete(r.Owner() + " " + key)
		t.byZone.Delete(r.Zone() + " " + key)
	}
}

func scan(index *btree.Map[string, *Record], prefix string) (found []*Record) {
	index.Ascend(prefix, func(key string, r *Record) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		found = append(found, r)
		return len(found) < maxLookup
	})
	return found
}

// Len is the number of records.
func (t *Table) Len() int { return t.byKey.Len() }

// Owned returns the records whose owner is an absolute name in small letters.
func (t *Table) Owned(name string) []*Record { return scan(t.byOwner, name+" ") }

// NameServers returns the name servers of a zone. A name without any is no zone.
func (t *Table) NameServers(zone string) []*Record { return scan(t.byZone, zone+" ") }

// Lookup finds a name's records inside a zone: those that [Set] gave it and, as SkyDNS does, all other writers' records below it or
// else the one at its key. A name exists without records if there are names below it.
func (t *Table) Lookup(name string) (found []*Record, exists bool) {
	below := scan(t.byKey, path(name)+"/")
	exists = len(below) > 0
	below = slices.DeleteFunc(below, func(r *Record) bool { return r.Type != "" })
	if r, ok := t.byKey.Get(path(name)); ok && len(below) == 0 {
		below, exists = []*Record{r}, true
	}
	found = slices.DeleteFunc(t.Owned(name), func(r *Record) bool { return r.Type == "" })
	return append(found, grouped(below)...), exists
}

// grouped leaves out the records of other groups than that of the topmost records, if these agree on one.
func grouped(all []*Record) []*Record {
	group, top := "", 0
	for _, r := range all {
		switch depth := strings.Count(r.Key, "/"); {
		case top == 0 || depth < top:
			group, top = r.Group, depth
		case depth == top && r.Group != group:
			group = ""
		}
	}
	return slices.DeleteFunc(all, func(r *Record) bool { return group != "" && r.Group != "" && r.Group != group })
}
