package catalog

import (
	"cmp"
	"encoding/json"
	"hash/maphash"
	"iter"
	"runtime"
	"slices"
	"strings"
	"sync"
	"weak"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// An item is a decoded record of a topic. It is immutable.
type item struct {
	follow.Key
	raw string // the encoded record, as stored in the file
	// content is a hash of the record without its revision and its host's address and details.
	content uint64
	// host describes the record's host, or the host of the record's instance. Its Addr is empty if
	// there is none.
	host Host

	// At most one of these is set, depending on Kind. None is set if err is.
	view      *InstanceView
	policy    *registry.Service
	summary   *ServiceSummary
	kept      *kept.Record
	policyRev int64
	err       error
}

// node returns the name of the item's host.
func (it *item) node() string {
	if it.view != nil {
		return it.view.Instance.Node
	}
	return it.ID
}

// instance returns the view of an item, which may be nil.
func (it *item) instance() *InstanceView {
	if it == nil {
		return nil
	}
	return it.view
}

// inService reports whether an item, which may be nil, is a usable policy, instance or worker.
func (it *item) inService() bool { return it != nil && (it.view != nil || it.policy != nil) }

// compareKeys orders keys so that the records of one data centre are adjacent, and the instances
// among them are sorted as in a snapshot.
func compareKeys(a, b *follow.Key) int {
	if c := cmp.Or(strings.Compare(a.DC, b.DC), cmp.Compare(a.Kind, b.Kind)); c != 0 {
		return c
	}
	return compareRefs(registry.Ref{NS: a.NS, Svc: a.Svc, ID: a.ID}, registry.Ref{NS: b.NS, Svc: b.Svc, ID: b.ID})
}

func findItem(items []*item, k follow.Key) (int, bool) {
	return slices.BinarySearchFunc(items, k, func(it *item, k follow.Key) int { return compareKeys(&it.Key, &k) })
}

// knownItems holds the items that are alive in this process, by encoded record. An instance that
// belongs to several topics, or that several catalogs follow, is thus decoded and stored once.
var knownItems = struct {
	sync.Mutex
	byRaw map[string]weak.Pointer[item]
}{byRaw: map[string]weak.Pointer[item]{}}

var contentSeed = maphash.MakeSeed()

// newItem returns the item for a record.
func newItem(r *follow.Record) *item {
	var buf [1024]byte
	raw, _ := r.Append(buf[:0])
	knownItems.Lock()
	it := knownItems.byRaw[string(raw)].Value()
	knownItems.Unlock()
	if it != nil {
		return it
	}
	it = &item{Key: r.Key, raw: string(raw), host: Host{Addr: r.Addr, Lost: r.Lost, details: hostrecord.ShareDetails(r.Details)}, policyRev: r.PolicyRev}
	// The encoded record contains these strings, so they need no memory of their own.
	for _, s := range []*string{&it.DC, &it.NS, &it.Svc, &it.ID, &it.host.Addr} {
		*s = it.raw[strings.Index(it.raw, *s):][:len(*s)]
	}
	bare := *r
	bare.Addr, bare.Details, bare.Rev = "", nil, 0
	raw, _ = bare.Append(raw[:0])
	it.content = maphash.Bytes(contentSeed, raw)
	it.err = it.decode(r)

	knownItems.Lock()
	knownItems.byRaw[it.raw] = weak.Make(it)
	knownItems.Unlock()
	runtime.AddCleanup(it, forgetItem, it.raw)
	return it
}

func forgetItem(raw string) {
	knownItems.Lock()
	defer knownItems.Unlock()
	if knownItems.byRaw[raw].Value() == nil {
		delete(knownItems.byRaw, raw)
	}
}

// decode sets the field that belongs to the record's kind. It ignores unknown kinds.
func (it *item) decode(r *follow.Record) error {
	switch r.Kind {
	case follow.Policy:
		p, err := registry.DecodeService(r.NS, r.Svc, r.Value)
		if err != nil {
			return err
		}
		it.policy = &p
	case follow.Instance:
		v, err := decodeInstanceRecord(r)
		if err != nil {
			it.host = Host{}
			return err
		}
		it.view = v
	case follow.Kept:
		var err error
		it.kept, err = kept.Decode(registry.Ref{NS: r.NS, Svc: r.Svc, ID: r.ID}, r.Value)
		return err
	case follow.Name:
		var s ServiceSummary
		if err := json.Unmarshal(r.Value, &s); err != nil {
			return err
		}
		s.NS, s.Name = r.NS, r.Svc
		it.summary = &s
	case follow.Host, follow.Namespace, follow.Alias:
	}
	return nil
}

// Record returns the instance in the form in which a member sends it to a catalog under
// [FollowUsed], without its data centre and its host. It exists for Muster's own use.
func (v *InstanceView) Record() *follow.Record {
	in := &v.Instance
	r := &follow.Record{
		Kind: follow.Instance, NS: in.NS, Svc: in.Svc, ID: in.ID,
		Value: in.Encode(), Lease: v.Lease, Suspect: v.Suspect, Serving: v.Serving, Rev: v.Rev,
		Registered: v.contact.registered, Suspected: v.contact.suspected, Early: v.contact.early,
	}
	if v.Health != nil {
		r.Health = v.Health.Encode()
	}
	if v.Override != nil {
		r.Override = v.Override.Encode()
	}
	return r
}

// decodeInstanceRecord is the inverse of [InstanceView.Record].
func decodeInstanceRecord(r *follow.Record) (*InstanceView, error) {
	ref := registry.Ref{NS: r.NS, Svc: r.Svc, ID: r.ID}
	in, err := registry.DecodeInstance(ref, r.Value)
	if err != nil {
		return nil, err
	}
	if r.DC != "" {
		in.DC = r.DC
	}
	v := &InstanceView{Instance: in, Lease: r.Lease, Suspect: r.Suspect, Serving: r.Serving, Rev: r.Rev}
	v.contact = contact{registered: r.Registered, suspected: r.Suspected, early: r.Early}
	if len(r.Health) > 0 {
		h, err := registry.DecodeHealth(ref, r.Health)
		if err != nil {
			h = registry.Health{Status: registry.StatusUnknown}
		}
		v.Health = &h
	}
	if len(r.Override) > 0 {
		o, _ := registry.DecodeOverride(ref, r.Override) // on error, o takes the instance out of service
		v.Override = &o
	}
	v.Status = registry.Effective(&v.Instance, v.Health, v.Override, v.Suspect)
	return v, nil
}

// record returns the record that it was made from.
func (it *item) record() follow.Record {
	r, _ := follow.DecodeRecord([]byte(it.raw)) // cannot fail: this package encoded it
	return r
}

// sortItems sorts items by key. It keeps one item per key, whatever the member has sent.
func sortItems(items []*item) []*item {
	slices.SortFunc(items, func(a, b *item) int { return compareKeys(&a.Key, &b.Key) })
	return slices.CompactFunc(items, func(a, b *item) bool { return a.Key == b.Key })
}

// pairItems iterates over the keys of two sorted lists, and yields the item that each list has for
// the key, or nil.
func pairItems(a, b []*item) iter.Seq2[*item, *item] {
	return func(yield func(*item, *item) bool) {
		for len(a)+len(b) > 0 {
			var c int
			switch {
			case len(a) == 0:
				c = 1
			case len(b) == 0:
				c = -1
			case a[0] != b[0]:
				c = compareKeys(&a[0].Key, &b[0].Key)
			}
			var x, y *item
			if c <= 0 {
				x, a = a[0], a[1:]
			}
			if c >= 0 {
				y, b = b[0], b[1:]
			}
			if !yield(x, y) {
				return
			}
		}
	}
}

// applyUpdate returns the items of a topic after a Complete or Delta update. It does not modify old.
func applyUpdate(old []*item, u *follow.Update) []*item {
	changed := make([]*item, len(u.Records))
	for i := range u.Records {
		changed[i] = newItem(&u.Records[i])
	}
	changed = sortItems(changed)
	if len(old) == 0 {
		return changed
	}
	removed := make(map[*item]bool, len(u.Removed))
	for _, k := range u.Removed {
		if i, ok := findItem(old, k); ok {
			removed[old[i]] = true
		}
	}
	items := make([]*item, 0, max(len(old), len(changed))+1)
	for was, is := range pairItems(old, changed) {
		switch {
		case is == nil && (u.Mode == follow.Complete || removed[was]):
		case is == nil, was != nil && u.Mode == follow.Complete && was.content == is.content && was.host == is.host:
			items = append(items, was) // consumers compare pointers
		default:
			items = append(items, is)
		}
	}
	return items
}
