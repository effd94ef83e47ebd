package consul

import (
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/relaylimit"
	"github.com/musterhq/muster/sdk"
)

// flagsPrefix is prepended to a key to form the key that stores its Consul flags. The flags are
// stored separately so that etcd clients see unmodified values. Flags are valid only if they were
// written at the same revision as the value. A write without flags therefore need not delete the
// old flags, and needs no permission for this prefix.
const flagsPrefix = "/muster/consul/flags/"

// A keyRange is one key or, if prefix is set, all keys that begin with it. Consul's keys never
// begin with a slash, while the keys of the registry and of Kubernetes always do. Listing or
// deleting all Consul keys therefore does not touch those of the registry or Kubernetes.
type keyRange struct {
	key    string
	prefix bool
}

func (a *API) keyRange(r *request, prefix bool) (keyRange, error) {
	k := keyRange{strings.TrimLeft(r.name, "/"), prefix}
	switch {
	case k.key == "" && !prefix:
		return k, badRequest("Missing key name")
	case r.query.Has("acquire") || r.query.Has("release"):
		return k, badRequest(noSessions)
	case r.namespace() != discovery.DefaultNamespace:
		return k, badRequest("namespaces are not supported for keys: use a key prefix instead")
	case !a.isLocal(r):
		return k, statusError(http.StatusInternalServerError, "No path to datacenter: this agent serves the keys of %s only", a.datacenter())
	}
	return k, nil
}

// ops returns the get or delete operations for the range. The last operation applies to the keys
// that store the Consul flags.
func (k keyRange) ops(op func(string, ...sdk.Option) sdk.Op, opts ...sdk.Option) []sdk.Op {
	with := func(o sdk.Option) []sdk.Option { return append([]sdk.Option{o}, opts...) }
	switch {
	// Select all keys except those that begin with '/'. In byte order, '0' comes directly after
	// '/'.
	case k.key == "":
		return []sdk.Op{op("\x00", with(sdk.WithRange("/"))...), op("0", with(sdk.WithFromKey())...), op(flagsPrefix, with(sdk.WithPrefix())...)}
	case k.prefix:
		opts = with(sdk.WithPrefix())
	}
	return []sdk.Op{op(k.key, opts...), op(flagsPrefix+k.key, opts...)}
}

// txn runs the operations returned by keyRange.ops. If permission is denied, it retries without the
// last operation, which accesses the keys that store the Consul flags.
func (a *API) txn(ctx context.Context, conditions []sdk.Cmp, ops []sdk.Op) (sdk.TxnResult, error) {
	res, err := a.cfg.Client.Txn(ctx, sdk.Txn{If: conditions, Then: ops})
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return a.cfg.Client.Txn(ctx, sdk.Txn{If: conditions, Then: ops[:len(ops)-1]})
	}
	return res, err
}

// read runs a read-only transaction. If the result is large, read waits until the agent's memory
// budget allows it.
func (a *API) read(ctx context.Context, ops []sdk.Op) (res sdk.TxnResult, err error) {
	err = relaylimit.ReadForClient(ctx, func(ctx context.Context) error {
		res, err = a.txn(ctx, nil, ops)
		return err
	})
	return res, err
}

type pair struct {
	LockIndex                int
	Key                      string
	Flags                    uint64
	Value                    []byte
	CreateIndex, ModifyIndex int64
}

// A listing is the content of a key range at one revision. All its revision numbers (rev, index and
// those in pairs) are expressed as Consul indexes. A Consul index is a revision plus an offset; see
// the type numbering.
type listing struct {
	pairs      []pair
	rev, index int64
	offset     int64
	age        time.Duration // 0 if the listing is known to be current
}

// maxIdleListing is the maximum size in bytes of a listing that a blocking query keeps in memory
// while it waits.
const maxIdleListing = 4 << 10

func (l listing) size() (n int) {
	const overhead = 80
	for _, p := range l.pairs {
		n += overhead + len(p.Key) + len(p.Value)
	}
	return n
}

func (a *API) list(ctx context.Context, k keyRange, keysOnly, stale bool) (listing, error) {
	var opts []sdk.Option
	if keysOnly {
		opts = append(opts, sdk.WithKeysOnly())
	}
	var age time.Duration
	if outage := a.cfg.Catalog.Staleness(); stale && outage <= a.cfg.MaxStale {
		// Use a serializable read, which works even if the member has no quorum.
		opts, age = append(opts, sdk.WithSerializable()), outage
	}
	history := a.cfg.Client.History()
	res, err := a.read(ctx, k.ops(sdk.OpGet, opts...))
	// the cluster was restored or replaced during the read
	if now := a.cfg.Client.History(); now != history {
		history = now
		res, err = a.read(ctx, k.ops(sdk.OpGet, opts...))
	}
	if err != nil {
		return listing{}, err
	}
	offset := a.keyNumbers.observe(history, res.Header.Revision)
	l := listing{rev: res.Header.Revision + offset, index: res.Header.Revision + offset, offset: offset, age: age}
	for _, part := range res.Results {
		for _, kv := range part.Get.KVs {
			key, isFlags := strings.CutPrefix(kv.Key, flagsPrefix)
			if !isFlags {
				l.pairs = append(l.pairs, pair{Key: key, Value: kv.Value, CreateIndex: kv.CreateRevision + offset, ModifyIndex: kv.ModRevision + offset})
				continue
			}
			i, found := slices.BinarySearchFunc(l.pairs, key, func(p pair, key string) int { return strings.Compare(p.Key, key) })
			if found && l.pairs[i].ModifyIndex == kv.ModRevision+offset {
				l.pairs[i].Flags, _ = strconv.ParseUint(string(kv.Value), 10, 64)
			}
		}
	}
	if !k.prefix && len(l.pairs) == 1 {
		l.index = l.pairs[0].ModifyIndex
	}
	return l, nil
}

// awaitListing waits until a range has changed after the request's index, or until the wait times
// out. It then lists the range.
func (a *API) awaitListing(ctx context.Context, k keyRange, keysOnly bool, b blocking) (listing, error) {
	wasStale := a.cfg.Catalog.Staleness() > 0
	l, err := a.list(ctx, k, keysOnly, b.stale)
	// A stale read may have come from a lagging member. If so, repeat it as a linearizable read.
	if err == nil && b.stale && l.rev < b.index {
		l, err = a.list(ctx, k, keysOnly, false)
	}
	otherHistory := b.index <= l.offset || b.index > l.rev
	if err != nil || otherHistory || slices.ContainsFunc(l.pairs, func(p pair) bool { return p.ModifyIndex > b.index }) {
		return l, err
	}
	// A listing does not show deletions, so watch for them starting at the index that the client
	// sent.
	from := b.index
	if !k.prefix && l.index == b.index {
		// The key is unchanged since the client's index. That revision may have been compacted, so
		// watch from the listing's revision instead.
		from = l.rev
	}
	dropped := l.size() > maxIdleListing
	if dropped {
		l.pairs = nil
	}
	budget.Yield(ctx)
	waiting, cancel := context.WithDeadline(ctx, b.until)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		a.awaitStaleness(waiting, !wasStale)
		cancel()
	})
	switch changed, err := a.awaitChange(waiting, k, from-l.offset); {
	case err != nil:
		return l, err
	case ctx.Err() != nil:
		return l, ctx.Err()
	case changed:
		return a.list(ctx, k, keysOnly, false)
	case wasStale || a.cfg.Catalog.Staleness() > 0:
		// During an outage, the watch may have missed a change, so list the keys again.
		return a.list(ctx, k, keysOnly, b.stale)
	case dropped:
		if l, err = a.list(ctx, k, keysOnly, b.stale); err != nil || l.offset >= b.index {
			return l, err
		}
	}
	l.index = b.index
	return l, nil
}

// awaitChange reports whether a range may have changed after rev. It returns false when ctx ends.
func (a *API) awaitChange(ctx context.Context, k keyRange, rev int64) (bool, error) {
	opts := []sdk.Option{sdk.WithRev(rev + 1)}
	if k.prefix {
		opts = append(opts, sdk.WithPrefix())
	}
	// Make the watch reject large events without reading them, because many queries may be waiting
	// for the same event. The rejection is enough to show that the range changed.
	for batch, err := range a.cfg.Client.Watch(relaylimit.SmallOnly(ctx), k.key, opts...) {
		switch {
		case ctx.Err() != nil:
			return false, nil //nolint:nilerr // the end of the wait is not an error
		case errors.Is(err, sdk.ErrCompacted), relaylimit.Rejected(err), slices.ContainsFunc(batch.Events, func(e sdk.Event) bool { return e.KV.Key[0] != '/' }):
			return true, nil
		case err != nil:
			return false, err
		}
	}
	return false, nil
}

// awaitStaleness waits until the catalog is stale, if the argument stale is true, or until the
// catalog is up to date, if it is false. It also returns when ctx is done.
func (a *API) awaitStaleness(ctx context.Context, stale bool) {
	woken, leave := a.indexes.subscribe(topic{kind: keys})
	defer leave()
	for (a.cfg.Catalog.Staleness() > 0) != stale {
		select {
		case <-woken:
		case <-ctx.Done():
			return
		}
	}
}

func (a *API) getKeys(r *request) error {
	keysOnly := r.query.Has("keys")
	recurse, err := r.flag("recurse")
	if err != nil {
		return err
	}
	k, err := a.keyRange(r, keysOnly || recurse)
	if err != nil {
		return err
	}
	b, err := r.blocking()
	if err != nil {
		return err
	}
	l, err := a.awaitListing(r.Context(), k, keysOnly, b)
	if err != nil {
		return err
	}
	r.setIndexHeaders(l.index, l.age)
	switch {
	case len(l.pairs) == 0 && (!keysOnly || k.key != ""):
		r.w.WriteHeader(http.StatusNotFound)
	case keysOnly:
		return r.reply(keyNames(l.pairs, k.key, r.query.Get("separator")))
	case r.query.Has("raw") && !k.prefix:
		r.w.Header().Set("Content-Security-Policy", "sandbox")
		r.send("text/plain", l.pairs[0].Value)
	default:
		return r.reply(l.pairs)
	}
	return nil
}

// keyNames returns the keys of pairs, without duplicates. Each key is truncated after the first
// occurrence of separator that follows prefix.
func keyNames(pairs []pair, prefix, separator string) []string {
	out := []string{}
	for _, p := range pairs {
		if folder, _, found := strings.Cut(p.Key[len(prefix):], separator); found && separator != "" {
			p.Key = prefix + folder + separator
		}
		out = append(out, p.Key)
	}
	return slices.Compact(out)
}

func (r *request) number(name string) (uint64, error) {
	n, err := strconv.ParseUint(r.query.Get(name), 10, 64)
	if err != nil && r.query.Has(name) {
		return 0, badRequest("%s: %q is not an unsigned 64-bit number", name, r.query.Get(name))
	}
	return n, nil
}

// The method conditions translates the "cas" (check-and-set) query parameter to transaction
// conditions. An index of 0 requires that the key does not exist.
func (a *API) conditions(r *request, key string) ([]sdk.Cmp, error) {
	if !r.query.Has("cas") {
		return nil, nil
	}
	number, err := r.number("cas")
	if err != nil || number == 0 {
		return []sdk.Cmp{sdk.CmpMod(key, "=", 0)}, err
	}
	history := a.cfg.Client.History()
	offset, valid := a.keyNumbers.current(history)
	if !valid {
		rev, err := a.cfg.Revision(r.Context())
		if err != nil {
			return nil, err
		}
		offset = a.keyNumbers.observe(history, rev)
	}
	rev := int64(min(number, math.MaxInt64)) - offset
	if rev <= 0 {
		// The index dates from before a restore, so use a revision that no key can match.
		rev = math.MaxInt64
	}
	return []sdk.Cmp{sdk.CmpMod(key, "=", rev)}, nil
}

func (a *API) putKey(r *request) error {
	k, badKey := a.keyRange(r, false)
	conditions, badCAS := a.conditions(r, k.key)
	flags, badFlags := r.number("flags")
	value, badBody := r.body()
	if err := errors.Join(badKey, badCAS, badFlags, badBody); err != nil {
		return err
	}
	t := sdk.Txn{If: conditions, Then: []sdk.Op{sdk.OpPut(k.key, value)}}
	if flags != 0 {
		t.Then = append(t.Then, sdk.OpPut(flagsPrefix+k.key, strconv.AppendUint(nil, flags, 10)))
	}
	res, err := a.cfg.Client.Txn(r.Context(), t)
	if flags != 0 && errors.Is(err, sdk.ErrPermissionDenied) {
		return statusError(http.StatusForbidden, "Permission denied: a write with flags needs permission for %q and %q", k.key, flagsPrefix+k.key)
	}
	if err != nil {
		return err
	}
	return r.reply(res.Succeeded)
}

func (a *API) deleteKeys(r *request) error {
	recurse, badRecurse := r.flag("recurse")
	k, badKey := a.keyRange(r, recurse)
	conditions, badCAS := a.conditions(r, k.key)
	if err := errors.Join(badRecurse, badKey, badCAS); err != nil {
		return err
	}
	if recurse && conditions != nil {
		return badRequest("the parameters recurse and cas are mutually exclusive")
	}
	res, err := a.txn(r.Context(), conditions, k.ops(sdk.OpDelete))
	if err != nil {
		return err
	}
	if !res.Succeeded { // Consul returns true if the key is already gone
		l, err := a.list(r.Context(), k, true, false)
		res.Succeeded = err == nil && len(l.pairs) == 0
	}
	return r.reply(res.Succeeded)
}
