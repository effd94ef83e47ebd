package records

import (
	"slices"
	"strings"

	"github.com/tidwall/btree"

	"github.com/musterhq/muster/internal/registry/dnsname"
)

// maxLookup bounds the records that one lookup visits.
const maxLookup = 2000

// A Table is an immutable snapshot of all records. Callers must not modify its records.
type Table struct {
	byKey   *btree.Map[string, *Record]
	byOwner *btree.Map[string, *Record] // keyed by ownerKey
	byZone  *btree.Map[string, *Record] // name servers, keyed by zone, a space and the record's key
}

func newTable() *Table {
	return &Table{new(btree.Map[string, *Record]), new(btree.Map[string, *Record]), new(btree.Map[string, *Record])}
}

// ownerKey returns the record's owner name, a separator and its key. The separator is a space if the
// key spells the name exactly, and a tab otherwise.
func ownerKey(r *Record) string {
	name, exact := r.owner()
	if exact {
		return name + " " + r.Key
	}
	return name + "\t" + r.Key
}

func (t *Table) add(r *Record) {
	t.byKey.Set(r.Key, r)
	t.byOwner.Set(ownerKey(r), r)
	if zone := r.Zone(); zone != "" && r.Addr().IsValid() {
		t.byZone.Set(zone+" "+r.Key, r)
	}
}

func (t *Table) remove(key string) {
	if r, ok := t.byKey.Delete(key); ok {
		t.byOwner.Delete(ownerKey(r))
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

// Len returns the number of records.
func (t *Table) Len() int { return t.byKey.Len() }

// Owned returns the records whose owner is name, which must be absolute and in lower case. It
// omits records whose keys do not spell the name exactly.
func (t *Table) Owned(name string) []*Record { return scan(t.byOwner, name+" ") }

// NameServers returns the name servers of a zone. A name without name servers is not a zone.
func (t *Table) NameServers(zone string) []*Record { return scan(t.byZone, zone+" ") }

// Lookup returns the records of a name inside a zone. The result has two parts:
//
//   - The records that [Set] stored for the name.
//   - As in SkyDNS, all records without a Type whose keys are below the name's key, as far as their
//     TargetStrip allows. If there are none, the record at the name's own key is used instead. If
//     that is missing too, the records whose owner is the name are used, so that the targets of SRV
//     records resolve.
//
// The boolean result can be true for a name without records, if there are names below it.
func (t *Table) Lookup(name string) (found []*Record, exists bool) {
	key := dnsname.RecordKey(name)
	below := scan(t.byKey, key+"/")
	exists = len(below) > 0
	below = slices.DeleteFunc(below, func(r *Record) bool {
		depth := strings.Count(r.Key[len(key):], "/")
		return r.Type != "" || r.hasOneName() || r.TargetStrip > 0 && depth > int(r.TargetStrip)
	})
	// The index of owners also has the records that the scan missed because of its limit.
	for _, r := range t.Owned(name) {
		if r.Type != "" {
			found = append(found, r)
		} else if r.hasOneName() {
			below, exists = append(below, r), true
		}
	}
	if r, ok := t.byKey.Get(key); ok && len(below) == 0 && !r.hasOneName() {
		below, exists = []*Record{r}, true
	}
	if !exists {
		below = slices.DeleteFunc(append(t.Owned(name), scan(t.byOwner, name+"\t")...), func(r *Record) bool { return r.Type != "" })
		exists = len(below) > 0
	}
	return append(found, filterByGroup(below)...), exists
}

// hasOneName reports whether the record answers only for its owner, like those of external-dns.
func (r *Record) hasOneName() bool { return r.TargetStrip == 1 }

// filterByGroup filters records by their Group field. It looks at the records whose keys have the
// fewest segments. If those all have the same Group, it removes the records of other groups.
// Records without a Group are always kept.
func filterByGroup(all []*Record) []*Record {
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
