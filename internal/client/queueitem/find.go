package queueitem

import (
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/sdk"
)

// A State says what an item is waiting for.
type State string

// The states of an item.
const (
	Ready   State = "ready"
	Delayed State = "delayed"
	Claimed State = "claimed"
	Dead    State = "dead"
)

// Withdrawn is the prefix under NAME/ of the keys Withdrawn+MARKER+"/count". The version of such a key
// is the number of items that have left the delay MARKER before its end. The key shares the delay's
// lease, and sorts after the marker because members recognize a delay by its lease's first key.
const Withdrawn = "marks/withdrawn/"

// A Store is one revision of the keys. It returns a Folder for the keys that have the prefix. Unless
// the argument whole is true, it may omit their values and, as etcd does, their leases.
type Store func(prefix string, whole bool) Folder

// A Folder yields its keys from start up to, but not including, end. Its caller asks for ranges in
// ascending order, so one read can serve many calls.
type Folder func(start, end string) iter.Seq[sdk.KV]

// A Place is the key that holds an item's [Record].
type Place struct {
	ID, Key string
	// State is the state that the item should be in, even if no consumer has moved it there yet.
	State State
	Delay int64 // the lease that ends with the delay of a delayed item

	offered, abandoned bool // the key is an offer, or a claim, whose consumer is gone
}

// Describe decodes the value of p's key, and corrects it as a consumer will when it moves the item.
func (p Place) Describe(value []byte) (Record, error) {
	r, err := Decode(value)
	switch {
	case p.offered:
		r.Attempts--
	case p.abandoned:
		r.Reason = SessionEnded
	}
	return r, err
}

// IsID reports whether id has the form of an item's ID.
func IsID[T string | []byte](id T) bool {
	return len(id) >= len("7f-0000000000000-000000000000") && id[2] == '-' && id[16] == '-'
}

// IDOf returns the item ID at the end of key.
func IDOf(key string) string { return key[strings.LastIndexAny(key, "/+")+1:] }

// LimitOf returns the attempt limit at the end of the name of a consumer's marker, or 0 for none.
func LimitOf(marker string) int {
	_, tag, _ := strings.Cut(marker, "-max")
	limit, _ := strconv.Atoi(tag)
	return limit
}

// Find returns the items with the lowest IDs that do not sort before from, in the order of their
// IDs. It returns at most limit, which must be positive. They have one of the given states, or any
// if none is given. prefix is the queue's name followed by a slash.
func Find(store Store, prefix, from string, limit int, states ...State) []Place {
	f := &finder{store: store, prefix: prefix, from: from, limit: limit, states: states}
	if f.wants(Ready) {
		f.addFolder(store(prefix+"ready/", false), prefix+"ready/", Place{State: Ready})
	}
	if f.wants(Dead) {
		f.addFolder(store(prefix+"dead/", false), prefix+"dead/", Place{State: Dead})
	}
	if f.wants(Ready) || f.wants(Delayed) {
		f.addDelayed()
	}
	if f.wants(Ready) || f.wants(Claimed) || f.wants(Dead) {
		f.addClaimed()
	}
	f.trim()
	return f.found
}

// A finder holds the arguments of Find, and its result so far.
type finder struct {
	store        Store
	prefix, from string
	limit        int
	states       []State

	found []Place
	last  string // if set, limit items were found whose IDs do not sort after it
}

func (f *finder) wants(s State) bool { return len(f.states) == 0 || slices.Contains(f.states, s) }

// add offers an item, and reports whether one with a higher ID could still be kept.
func (f *finder) add(key string, p Place) bool {
	p.ID, p.Key = IDOf(key), key
	switch {
	case !IsID(p.ID) || p.ID < f.from || !f.wants(p.State):
		return true
	case f.last != "" && p.ID > f.last:
		return false
	}

	f.found = append(f.found, p)
	if (f.last == "" && len(f.found) == f.limit) || len(f.found) == 2*f.limit {
		f.trim()
		f.last = f.found[f.limit-1].ID
	}
	return true
}

// trim sorts the items, and keeps the first ones.
func (f *finder) trim() {
	slices.SortFunc(f.found, func(a, b Place) int { return strings.Compare(a.ID, b.ID) })
	f.found = f.found[:min(len(f.found), f.limit)]
}

// addFolder adds the items whose keys are dir followed by their IDs.
func (f *finder) addFolder(keys Folder, dir string, p Place) {
	for kv := range keys(dir+f.from, sdk.PrefixEnd(dir)) {
		// Deeper keys belong to another queue, whose name begins with dir.
		if !strings.Contains(kv.Key[len(dir):], "/") && !f.add(kv.Key, p) {
			return
		}
	}
}

// all yields the keys under the queue's given prefix.
func (f *finder) all(dir string, whole bool) iter.Seq[sdk.KV] {
	dir = f.prefix + dir
	return f.store(dir, whole)(dir, sdk.PrefixEnd(dir))
}

// addDelayed adds the items under held/time/. Those between the folders of the markers are due.
// Markers are named in hexadecimal, so their folders have the same order.
func (f *finder) addDelayed() {
	dir := f.prefix + "held/time/"
	keys, start := f.store(dir, false), dir
	addDue := func(end string) {
		if f.wants(Ready) {
			for kv := range keys(start, end) {
				f.add(kv.Key, Place{State: Ready})
			}
		}
	}

	for marker := range f.all("marks/time/", true) {
		folder := dir + marker.Key[len(f.prefix+"marks/time/"):] + "/"
		addDue(folder)
		if f.wants(Delayed) {
			f.addFolder(keys, folder, Place{State: Delayed, Delay: marker.Lease})
		}
		start = sdk.PrefixEnd(folder)
	}
	addDue(sdk.PrefixEnd(dir))
}

// addClaimed adds the items under held/work/, whose state depends on their consumer.
func (f *finder) addClaimed() {
	marked, present := f.names("marks/work/"), f.names("present/work/")
	for kv := range f.all("held/work/", true) {
		marker, name, _ := strings.Cut(kv.Key[len(f.prefix+"held/work/"):], "/")
		isOffer := strings.HasPrefix(name, "+?")
		p := Place{State: Claimed}
		switch {
		case isOffer && (!marked[marker] || !present[marker]):
			p = Place{State: Ready, offered: true}
		case !marked[marker]:
			p = Place{State: Ready, abandoned: true}
			r, _ := Decode(kv.Value) // Describe reports the error
			if limit := LimitOf(marker); limit > 0 && r.Attempts >= limit {
				p.State = Dead
			}
		}
		f.add(kv.Key, p)
	}
}

// names returns what follows the queue's given prefix in each of its keys.
func (f *finder) names(dir string) map[string]bool {
	names := map[string]bool{}
	for kv := range f.all(dir, false) {
		names[kv.Key[len(f.prefix)+len(dir):]] = true
	}
	return names
}
