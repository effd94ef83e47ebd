package sdk

import (
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

// kind is a set of operations.
type kind uint16

const (
	onPut kind = 1 << iota
	onGet
	onDelete
	onWatch
	onCompact
	onGrant
)

var kindNames = map[kind]string{
	onPut: "put", onGet: "get", onDelete: "delete", onWatch: "watch", onCompact: "compact", onGrant: "grant",
}

func (k kind) String() string { return kindNames[k] }

// An Option modifies a call or an [Op]. If it does not apply to the operation, the call fails with
// [ErrInvalid].
type Option option.Of[request, clientinfo.RequestOptions]

// newOption returns an option that is valid for the operations in on.
func newOption(name string, on kind, apply func(*request)) Option {
	return option.New[Option](func(r *request) {
		if on&r.kind == 0 && r.misplaced == "" {
			r.misplaced = name
		}
		apply(r)
	})
}

type request struct {
	kind       kind
	key, value []byte
	end        []byte
	lease      int64
	rev, limit int64
	minMod     int64
	maxMod     int64
	minCreate  int64
	maxCreate  int64
	sortTarget SortTarget
	sortOrder  SortOrder

	serializable, keysOnly, countOnly          bool
	prevKV, ignoreValue, ignoreLease           bool
	progress, noPut, noDelete, fragment        bool
	created, requireLeader, physical, wantsEnd bool

	progressOn <-chan struct{}
	internal   clientinfo.RequestOptions
	misplaced  string // the first option that does not apply to kind
}

func newRequest(k kind, key string, value []byte, opts []Option) (*request, error) {
	r := &request{kind: k, key: []byte(key), value: value}
	if slices.ContainsFunc(opts, option.IsZero) {
		return nil, fmt.Errorf("%w: zero-value Option passed to %v; create options with the With… functions",
			ErrInvalid, k)
	}
	r.internal = option.Apply(r, opts)
	if r.misplaced != "" {
		return nil, fmt.Errorf("%w: %s doesn't apply to %v; remove it", ErrInvalid, r.misplaced, k)
	}
	if len(r.key) == 0 {
		if k&(onPut|onGet|onDelete|onWatch) != 0 && !r.wantsEnd {
			return nil, fmt.Errorf("%w: empty key; specify a key, or use WithPrefix to select all keys", ErrInvalid)
		}
		r.key = []byte{0}
	}
	return r, nil
}

// SortTarget is the field a range is sorted by.
type SortTarget int32

// The fields to sort by; the default is the key.
const (
	SortByKey     = SortTarget(pb.RangeRequest_KEY)
	SortByVersion = SortTarget(pb.RangeRequest_VERSION)
	SortByCreate  = SortTarget(pb.RangeRequest_CREATE)
	SortByMod     = SortTarget(pb.RangeRequest_MOD)
	SortByValue   = SortTarget(pb.RangeRequest_VALUE)
)

// SortOrder is the direction of a sort.
type SortOrder int32

// The sort directions. Unsorted returns the keys in key order.
const (
	Unsorted   = SortOrder(pb.RangeRequest_NONE)
	Ascending  = SortOrder(pb.RangeRequest_ASCEND)
	Descending = SortOrder(pb.RangeRequest_DESCEND)
)

// WithLease attaches the key to a lease. The key is deleted when the lease ends.
func WithLease(id int64) Option {
	return newOption("WithLease", onPut, func(r *request) { r.lease = id })
}

// WithPrefix selects all keys that begin with the given key. An empty key selects all keys.
func WithPrefix() Option {
	return newOption("WithPrefix", onGet|onDelete|onWatch, func(r *request) {
		r.wantsEnd = true
		r.end = prefixEnd(r.key)
	})
}

// WithRange selects the keys from the given key up to, but not including, end.
func WithRange(end string) Option {
	return newOption("WithRange", onGet|onDelete|onWatch, func(r *request) {
		r.wantsEnd = true
		r.end = []byte(end)
	})
}

// WithFromKey selects all keys greater than or equal to the given key.
func WithFromKey() Option {
	return newOption("WithFromKey", onGet|onDelete|onWatch, func(r *request) {
		r.wantsEnd = true
		r.end = []byte{0}
	})
}

// WithRev makes a read return the state at revision rev. It makes a watch start at revision rev,
// inclusive.
func WithRev(rev int64) Option {
	return newOption("WithRev", onGet|onWatch, func(r *request) { r.rev = rev })
}

// WithLimit limits the result to n keys. Zero means no limit.
func WithLimit(n int64) Option {
	return newOption("WithLimit", onGet, func(r *request) { r.limit = n })
}

// WithSerializable reads the member's local state without contacting a quorum. The result may be
// stale.
func WithSerializable() Option {
	return newOption("WithSerializable", onGet, func(r *request) { r.serializable = true })
}

// WithKeysOnly omits the values from the result. etcd 3.7 also omits the leases; Muster does not.
func WithKeysOnly() Option {
	return newOption("WithKeysOnly", onGet, func(r *request) { r.keysOnly = true })
}

// WithCountOnly makes the result contain only the number of keys, in GetResult.Count.
func WithCountOnly() Option {
	return newOption("WithCountOnly", onGet, func(r *request) { r.countOnly = true })
}

// WithPrevKV also returns the previous version of each changed key.
func WithPrevKV() Option {
	return newOption("WithPrevKV", onPut|onDelete|onWatch, func(r *request) { r.prevKV = true })
}

// WithSort sorts the result on the member. Any target other than SortByKey makes the member read
// the whole range.
func WithSort(target SortTarget, order SortOrder) Option {
	return newOption("WithSort", onGet, func(r *request) { r.sortTarget, r.sortOrder = target, order })
}

// WithIgnoreValue keeps the key's current value. The key must exist, and the given value must be
// empty.
func WithIgnoreValue() Option {
	return newOption("WithIgnoreValue", onPut, func(r *request) { r.ignoreValue = true })
}

// WithIgnoreLease keeps the key's current lease. The key must exist.
func WithIgnoreLease() Option {
	return newOption("WithIgnoreLease", onPut, func(r *request) { r.ignoreLease = true })
}

// WithMinModRev omits keys last modified before rev.
func WithMinModRev(rev int64) Option {
	return newOption("WithMinModRev", onGet, func(r *request) { r.minMod = rev })
}

// WithMaxModRev omits keys last modified after rev.
func WithMaxModRev(rev int64) Option {
	return newOption("WithMaxModRev", onGet, func(r *request) { r.maxMod = rev })
}

// WithMinCreateRev omits keys created before rev.
func WithMinCreateRev(rev int64) Option {
	return newOption("WithMinCreateRev", onGet, func(r *request) { r.minCreate = rev })
}

// WithMaxCreateRev omits keys created after rev.
func WithMaxCreateRev(rev int64) Option {
	return newOption("WithMaxCreateRev", onGet, func(r *request) { r.maxCreate = rev })
}

// WithProgressNotify makes an idle watch periodically yield a batch without events. Its
// Header.Revision is the revision that the watch has reached.
func WithProgressNotify() Option {
	return newOption("WithProgressNotify", onWatch, func(r *request) { r.progress = true })
}

// WithProgressOn requests a progress batch, as for [WithProgressNotify], each time a value is
// received from the given channel. The batch arrives once the watch has caught up with its member,
// which may lag behind the cluster.
func WithProgressOn(ask <-chan struct{}) Option {
	return newOption("WithProgressOn", onWatch, func(r *request) { r.progressOn = ask })
}

// WithFilterPut omits put events.
func WithFilterPut() Option {
	return newOption("WithFilterPut", onWatch, func(r *request) { r.noPut = true })
}

// WithFilterDelete omits delete events.
func WithFilterDelete() Option {
	return newOption("WithFilterDelete", onWatch, func(r *request) { r.noDelete = true })
}

// WithFragment lets the member send a large batch in fragments. The client reassembles them before
// it yields the batch.
func WithFragment() Option {
	return newOption("WithFragment", onWatch, func(r *request) { r.fragment = true })
}

// WithCreatedNotify yields a batch with Created set once the watch is established. Its
// Header.Revision is the revision after which the watch starts. Reconnects do not repeat it.
func WithCreatedNotify() Option {
	return newOption("WithCreatedNotify", onWatch, func(r *request) { r.created = true })
}

// WithRequireLeader makes a member without a leader reject the call at once. This is the default
// for all calls except serializable reads.
func WithRequireLeader() Option {
	return newOption("WithRequireLeader", onGet|onWatch, func(r *request) { r.requireLeader = true })
}

// WithPhysical makes Compact wait until the member has freed the space.
func WithPhysical() Option {
	return newOption("WithPhysical", onCompact, func(r *request) { r.physical = true })
}

// WithLeaseID sets the ID of the lease to grant. This makes it safe to retry a grant after
// [ErrUnknownOutcome]: [ErrLeaseExists] then means that the first attempt succeeded.
func WithLeaseID(id int64) Option {
	return newOption("WithLeaseID", onGrant, func(r *request) { r.lease = id })
}

// PrefixEnd returns the end of the range of all keys that begin with prefix, for use with
// [WithRange].
func PrefixEnd(prefix string) string { return string(prefixEnd([]byte(prefix))) }

// prefixEnd returns the smallest key that is greater than all keys with the prefix. If there is no
// such key, it returns "\x00", which in etcd's API means no upper bound.
func prefixEnd(prefix []byte) []byte {
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] < 0xff {
			end := append([]byte(nil), prefix[:i+1]...)
			end[i]++
			return end
		}
	}
	return []byte{0}
}
