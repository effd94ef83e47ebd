package machine

import (
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/protocol/sequence"
)

// PrefixQuotaSince is the feature level that introduced quotas on prefixes.
const PrefixQuotaSince Level = 3

// These limits affect the result of the replicated SetQuota command, so changing one needs a new
// feature level.
const (
	maxPrefixQuotas = 1000
	maxQuotaPrefix  = 1024
	maxQuotaLimit   = 1 << 60 // so that a limit plus its margin cannot overflow
)

// Special values of a limit.
const (
	// Unlimited is the limit value of a quota that has no limit.
	Unlimited = -1
	// Unchanged is a limit value that makes a SetQuota command keep the current limit. For a new
	// quota, it means Unlimited.
	Unchanged = -2
)

// Errors related to prefix quotas. They are returned wrapped in an error that gives the details.
var (
	ErrQuotaExceeded = errors.New("prefix quota exceeded")
	ErrQuotaInvalid  = errors.New("invalid prefix quota")
	ErrQuotaNotFound = errors.New("prefix quota not found")
)

// Amount is a number of live keys, and the total length of their keys and values.
type Amount struct{ Bytes, Keys int64 }

func (a *Amount) add(b Amount) { a.Bytes, a.Keys = a.Bytes+b.Bytes, a.Keys+b.Keys }

// A usage is what some keys add to a quota's Used and to its fences.
type usage struct{ all, fences Amount }

// count adds a key to u if sign is 1, and subtracts it if sign is -1.
func (u *usage) count(key, value []byte, sign int64) {
	a := Amount{Bytes: sign * int64(len(key)+len(value)), Keys: sign}
	u.all.add(a)
	if sequence.IsFence(key, value) {
		u.fences.add(a)
	}
}

func recordSize(r mvcc.Record) int64 { return int64(len(r.Key()) + len(r.Value())) }

// PrefixQuota limits the live keys under a prefix.
type PrefixQuota struct {
	Prefix      string
	Limit, Used Amount
	// The field base is the usage at which the margin begins. The margin is extra space for
	// privileged writes, such as health reports (see keyspace.Class).
	//
	// The field holds the lowest usage since the quota was set, or the limit if that is higher. The
	// full margin is therefore available even if the limit was set below the current usage.
	base Amount
	// The part of Used that the fences of sequences take. Like Used, it follows from the keys.
	fences Amount
}

func (q *PrefixQuota) covers(key []byte) bool {
	return len(key) >= len(q.Prefix) && string(key[:len(q.Prefix)]) == q.Prefix
}

// lowerBase lowers q.base to the current usage, but not below the quota's limit.
func (q *PrefixQuota) lowerBase() {
	q.base.Bytes = max(q.Limit.Bytes, min(q.base.Bytes, q.Used.Bytes))
	q.base.Keys = max(q.Limit.Keys, min(q.base.Keys, q.Used.Keys))
}

// digest returns the quota's contribution to the content hash.
func (q *PrefixQuota) digest() uint64 {
	d := digest([]byte(q.Prefix))
	for _, a := range [...]Amount{q.Limit, q.Used, q.base} {
		d = round(round(d, uint64(a.Bytes)), uint64(a.Keys))
	}
	return d
}

// quotaTable holds the prefix quotas. The prefixes never overlap, so at most one quota applies to a
// key.
type quotaTable struct {
	list      []PrefixQuota // sorted by prefix
	published bool          // whether a published view shares the slice t.list
	// touched holds the indexes in t.list of the quotas whose usage the current transaction has
	// changed.
	touched []int
}

// find returns the index of the quota that applies to key, or -1. A marker key announces that a
// client is waiting on another key (see keyspace.Mark). The marker counts against the quota of
// that other key, because any user who may write the other key may also write the marker.
func (t *quotaTable) find(key []byte) int {
	if mark, ok := parseMark(key); ok {
		key = []byte(mark.Key)
	}
	i := sort.Search(len(t.list), func(i int) bool { return t.list[i].Prefix > string(key) }) - 1
	if i < 0 || !t.list[i].covers(key) {
		return -1
	}
	return i
}

// search returns the position of a prefix in the list, and whether it is there.
func (t *quotaTable) search(prefix string) (int, bool) {
	return slices.BinarySearchFunc(t.list, prefix, func(q PrefixQuota, p string) int { return strings.Compare(q.Prefix, p) })
}

// unshare copies the slice t.list if a published view shares it. Call it before each change.
func (t *quotaTable) unshare() {
	if t.published {
		t.list, t.published = slices.Clone(t.list), false
	}
}

func (t *quotaTable) publish() []PrefixQuota {
	t.published = true
	return t.list
}

// checkNew returns an error if a new quota for prefix cannot be added.
func (t *quotaTable) checkNew(prefix string) error {
	switch {
	case prefix == "":
		return fmt.Errorf("%w: the prefix is empty; to limit the whole store, use --quota-backend-bytes", ErrQuotaInvalid)
	case len(prefix) > maxQuotaPrefix:
		return fmt.Errorf("%w: the prefix has %d bytes, and at most %d are allowed", ErrQuotaInvalid, len(prefix), maxQuotaPrefix)
	case len(t.list) >= maxPrefixQuotas:
		return fmt.Errorf("%w: a cluster may have at most %d quotas; remove one first", ErrQuotaInvalid, maxPrefixQuotas)
	}
	i, _ := t.search(prefix)
	for _, q := range t.list[max(0, i-1):min(len(t.list), i+1)] {
		if strings.HasPrefix(prefix, q.Prefix) || strings.HasPrefix(q.Prefix, prefix) {
			return fmt.Errorf("%w: %q overlaps the quota on %q; quotas cannot be nested, so remove the existing quota first", ErrQuotaInvalid, prefix, q.Prefix)
		}
	}
	return nil
}

func checkLimits(l Amount) error {
	if min(l.Bytes, l.Keys) < Unchanged || max(l.Bytes, l.Keys) > maxQuotaLimit {
		return fmt.Errorf("%w: a limit must be between 0 and %d", ErrQuotaInvalid, int64(maxQuotaLimit))
	}
	return nil
}

// TryQuota returns the error with which a cluster that has the sorted quotas would refuse to set one. If
// there is none, it inserts a new prefix into the slice.
func TryQuota(quotas []PrefixQuota, prefix string, limits Amount) ([]PrefixQuota, error) {
	t := quotaTable{list: quotas}
	i, found := t.search(prefix)
	if err := checkLimits(limits); err != nil || found {
		return quotas, err
	}
	if err := t.checkNew(prefix); err != nil {
		return quotas, err
	}
	return slices.Insert(quotas, i, PrefixQuota{Prefix: prefix}), nil
}

// charge adds delta to the usage of the quota that covers key, if there is one.
func (m *Machine) charge(key []byte, delta usage) {
	t := &m.quotas
	i := t.find(key)
	if i < 0 || delta == (usage{}) {
		return
	}
	t.unshare()
	// Check the last element of t.touched before searching the slice, because a range delete
	// affects the same quota many times in a row.
	if n := len(t.touched); n == 0 || t.touched[n-1] != i && !slices.Contains(t.touched, i) {
		t.touched = append(t.touched, i)
		m.content.remove(t.list[i].digest())
	}
	t.list[i].Used.add(delta.all)
	t.list[i].fences.add(delta.fences)
}

// chargePut accounts for a put that replaced prev, which may be nil.
func (m *Machine) chargePut(key, value []byte, prev mvcc.Record) {
	var delta usage
	delta.count(key, value, 1)
	if prev != nil {
		delta.count(key, prev.Value(), -1)
	}
	m.charge(key, delta)
}

// chargeDelete accounts for the deletion of prev.
func (m *Machine) chargeDelete(prev mvcc.Record) {
	var delta usage
	delta.count(prev.Key(), prev.Value(), -1)
	m.charge(prev.Key(), delta)
}

// settleCharges updates the base and the digest of each quota whose usage the transaction changed.
func (m *Machine) settleCharges() {
	t := &m.quotas
	for _, i := range t.touched {
		t.list[i].lowerBase()
		m.content.add(t.list[i].digest())
	}
	t.touched = t.touched[:0]
}

// measure returns the total size and number of the live keys in r that count against the quota for
// the given prefix.
func measure(state reader, r interval.Range, prefix string) (u usage) {
	count := func(part interval.Range, marks bool) {
		if part.Empty() {
			return
		}
		end, bounded := part.End()
		if !bounded {
			end = "\x00"
		}
		// A read of the current revision in key order cannot fail.
		_ = state.RangeEach(mvcc.RangeOptions{Key: []byte(part.Begin()), End: []byte(end)}, func(rec mvcc.Record) bool {
			if mark, ok := parseMark(rec.Key()); ok == marks && (!ok || strings.HasPrefix(mark.Key, prefix)) {
				u.count(rec.Key(), rec.Value(), 1)
			}
			return true
		})
	}
	count(r.Intersect(interval.Prefix([]byte(prefix))), false)
	count(r.Intersect(allMarks), true)
	return u
}

var allKeys = interval.From([]byte{0})

func (m *Machine) applySetQuota(body []byte, want bool) ([]byte, error) {
	set, err := ParseQuota(body)
	if err != nil {
		return nil, err
	}
	if err := checkLimits(set.Limit); err != nil {
		return nil, err
	}
	t := &m.quotas
	i, found := t.search(set.Prefix)
	if !found {
		if err := t.checkNew(set.Prefix); err != nil {
			return nil, err
		}
	}
	t.unshare()
	if found {
		m.content.remove(t.list[i].digest())
	} else {
		w := m.begin()
		used := measure(w.Tx, allKeys, set.Prefix)
		w.commit() // ends the transaction, which only read keys
		t.list = slices.Insert(t.list, i, PrefixQuota{
			Prefix: set.Prefix, Limit: Amount{Unlimited, Unlimited}, Used: used.all, fences: used.fences,
		})
	}
	q := &t.list[i]
	if set.Limit.Bytes != Unchanged {
		q.Limit.Bytes = set.Limit.Bytes
	}
	if set.Limit.Keys != Unchanged {
		q.Limit.Keys = set.Limit.Keys
	}
	q.base = q.Used
	q.lowerBase()
	m.content.add(q.digest())
	m.hash.fold(effectQuota, digest([]byte(q.Prefix)), q.digest())
	m.log.Info("prefix quota set", "prefix", q.Prefix, "bytes", q.Limit.Bytes, "keys", q.Limit.Keys)
	if !want {
		return nil, nil
	}
	return EncodeQuotas(*q), nil
}

func (m *Machine) applyRemoveQuota(body []byte, want bool) ([]byte, error) {
	named, err := ParseQuota(body)
	if err != nil {
		return nil, err
	}
	t := &m.quotas
	i, found := t.search(named.Prefix)
	if !found {
		return nil, fmt.Errorf("%w: %.1024q; 'muster ctl quota list' shows the prefixes", ErrQuotaNotFound, named.Prefix)
	}
	q := t.list[i]
	t.unshare()
	t.list = slices.Delete(t.list, i, i+1)
	m.content.remove(q.digest())
	m.hash.fold(effectQuota, digest([]byte(q.Prefix)), 0)
	m.log.Info("prefix quota removed", "prefix", q.Prefix)
	if !want {
		return nil, nil
	}
	return EncodeQuotas(q), nil
}

// restoreQuotas decodes the quotas of a checkpoint and recomputes their usage from the keys.
func (m *Machine) restoreQuotas(stored []byte) error {
	if simbug.On(simbug.QuotasLost) {
		return nil
	}
	quotas, err := ParseQuotas(stored)
	if err != nil {
		return fmt.Errorf("%w: %q: %w", ErrBadCheckpoint, musterQuotas, err)
	}
	for _, q := range quotas {
		if err := m.quotas.checkNew(q.Prefix); err != nil {
			return fmt.Errorf("%w: %w", ErrBadCheckpoint, err)
		}
		if min(q.Limit.Bytes, q.Limit.Keys) < Unlimited || max(q.Limit.Bytes, q.Limit.Keys) > maxQuotaLimit {
			return fmt.Errorf("%w: the quota on %q has invalid limits %v", ErrBadCheckpoint, q.Prefix, q.Limit)
		}
		used := measure(m.kv.Publish(), allKeys, q.Prefix)
		q.Used, q.fences = used.all, used.fences
		q.lowerBase()
		i, _ := m.quotas.search(q.Prefix)
		m.quotas.list = slices.Insert(m.quotas.list, i, q)
		m.content.add(q.digest())
	}
	return nil
}
