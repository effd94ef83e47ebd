package keysync

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/sdk"
)

// No API reports a cluster's request limits or the caller's permissions. This file finds them with
// probes: transactions whose condition is never true. The cluster checks a probe like any request,
// but it changes no key and takes no revision.

// The largest transaction to send, even if the cluster allows more.
const (
	maxTxnOps   = 4096
	maxTxnBytes = 1536 << 10
)

// ErrValueTooLarge reports that one key and its value exceed the cluster's request limits.
var ErrValueTooLarge = errors.New("value is too large")

// A refusal is an error that matches a sentinel without including its text.
type refusal struct {
	kind error
	text string
}

func (r *refusal) Error() string { return r.text }
func (r *refusal) Unwrap() error { return r.kind }

func refuse(kind error, format string, args ...any) error {
	return &refusal{kind, fmt.Sprintf(format, args...)}
}

// A checker finds out whether and how the cluster accepts a plan.
type checker struct {
	Cluster
	plan    *Plan
	changes []*Change // in the order of execution
	key     string    // the shortest changed key, which probes use
	maxOps  int
	fits    int // the size of the largest request that is known to be accepted

	// The remaining fields carry over from one plan to the next, if a checker gets several that are
	// to be applied in turn.
	quotas      *musterpb.PrefixQuotas // nil if the cluster does not report them
	need, freed int64                  // the bytes that the changes write, and that moves delete
}

// check divides the plan into transactions, and sets its Refusal if the cluster would refuse one.
func (c Cluster) check(ctx context.Context, p *Plan) error {
	return (&checker{Cluster: c}).check(ctx, p, order(p.Changes))
}

// check is like Cluster.check. It gets the plan's changes in the order of execution.
func (k *checker) check(ctx context.Context, p *Plan, changes []*Change) (err error) {
	if len(changes) == 0 {
		return nil
	}
	k.plan, k.changes = p, changes
	k.key = slices.MinFunc(k.changes, func(a, b *Change) int { return cmp.Compare(len(a.Key), len(b.Key)) }).Key
	if k.maxOps, err = k.findMaxOps(ctx); err != nil {
		return err
	}
	sizes := make([]int, len(k.changes))
	for i, change := range k.changes {
		sizes[i] = proto.Size(guarded(change))
	}
	for maxBytes := maxTxnBytes; ; {
		var largest int
		p.batches, largest = split(k.changes, sizes, k.maxOps, maxBytes)
		if ok, err := k.accepts(ctx, largest); err != nil {
			return err
		} else if ok {
			break
		}
		maxBytes = largest * 2 / 3
	}
	if err := k.separateLargeMoves(ctx); err != nil {
		return err
	}
	if k.quotas == nil {
		k.quotas = k.listQuotas(ctx)
	}
	for _, step := range []func(context.Context) error{k.checkPermission, k.checkValues, k.checkPrefixQuotas, k.checkSpace} {
		err := step(ctx)
		if _, refused := errors.AsType[*refusal](err); refused {
			p.Refusal = err
			break
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (k *checker) send(ctx context.Context, t *pb.TxnRequest) error {
	return k.persist(ctx, func() error {
		_, err := k.txn(ctx, t)
		return err
	})
}

// probe returns a transaction with the given operations that never executes them.
func (k *checker) probe(ops ...*pb.RequestOp) *pb.TxnRequest {
	return &pb.TxnRequest{Compare: []*pb.Compare{modifiedAt(k.key, -1)}, Success: ops}
}

// findMaxOps returns how many of the plan's operations one transaction may have.
func (k *checker) findMaxOps(ctx context.Context) (int, error) {
	const usual = 128
	// The probes are read-only. Their key is as short as the caller's permission allows.
	key := cmp.Or(k.plan.Prefix, "\x00")
	good, bad := 1, min(2*len(k.changes), maxTxnOps)+1
	guesses := []int{bad - 1, usual, usual + 1}
	for good+1 < bad {
		n := (good + bad) / 2
		if i := slices.IndexFunc(guesses, func(n int) bool { return good < n && n < bad }); i >= 0 {
			n = guesses[i]
		}
		switch err := k.send(ctx, &pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{modifiedAt(key, -1)}, n)}); {
		case err == nil:
			good = n
		case isStatus(err, rpctypes.ErrGRPCTooManyOps), isTooLarge(err):
			bad = n
		default:
			return 0, err
		}
	}
	return good, nil
}

// accepts reports whether the cluster accepts a write request of the given size.
func (k *checker) accepts(ctx context.Context, size int) (bool, error) {
	if size <= k.fits {
		return true, nil
	}
	// The padding is the range end of a delete, which takes no quota. It sorts before the key, so
	// the range is empty.
	padding := &pb.DeleteRangeRequest{Key: []byte(k.key)}
	t := k.probe(&pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: padding}})
	if n := size - proto.Size(t); n > 0 {
		padding.RangeEnd = make([]byte, n)
	}
	for len(padding.RangeEnd) > 0 && proto.Size(t) > size { // the length prefixes have grown
		padding.RangeEnd = padding.RangeEnd[1:]
	}
	// A member checks the size before the permission.
	switch err := k.send(ctx, t); {
	case isTooLarge(err):
		return false, nil
	case err != nil && !isDenied(err):
		return false, err
	}
	k.fits = size
	return true, nil
}

// checkPermission finds a key that the caller may not write.
func (k *checker) checkPermission(ctx context.Context) error {
	for _, prefix := range []string{"", flagsPrefix} {
		var keys []string
		for i := range k.plan.Changes {
			if c := &k.plan.Changes[i]; c.Action != keep && (prefix == "" || c.writesFlags()) {
				keys = append(keys, prefix+c.Key)
			}
		}
		slices.Sort(keys)
		if err := k.checkWritable(ctx, keys); err != nil {
			return err
		}
	}
	return nil
}

// checkWritable checks sorted keys. It asks for their whole range first, which usually succeeds,
// and otherwise for each half.
func (k *checker) checkWritable(ctx context.Context, keys []string) error {
	if len(keys) == 0 {
		return nil
	}
	var end []byte
	if len(keys) > 1 {
		end = []byte(keys[len(keys)-1] + "\x00")
	}
	switch err := k.send(ctx, k.probe(opDelete([]byte(keys[0]), end))); {
	case !isDenied(err) && !isTooLarge(err):
		return err
	case len(keys) > 1:
		if err := k.checkWritable(ctx, keys[:len(keys)/2]); err != nil {
			return err
		}
		return k.checkWritable(ctx, keys[len(keys)/2:])
	case isDenied(err):
		return refuse(sdk.ErrPermissionDenied, "permission denied: this user may not write %s", Display(keys[0]))
	}
	return nil // the key is too long to probe
}

// checkValues checks the changes that need a transaction of their own.
func (k *checker) checkValues(ctx context.Context) error {
	var single []*Change
	for _, batch := range k.plan.batches {
		if len(batch) == 1 {
			single = append(single, batch[0])
		}
	}
	// Once the largest change is accepted, the others need no probe.
	slices.SortStableFunc(single, func(a, b *Change) int { return cmp.Compare(len(b.Key)+len(b.New), len(a.Key)+len(a.New)) })
	unguarded := Warning{Kind: Unguarded}
	for _, c := range single {
		if c.writesFlags() && k.maxOps < 2 {
			return refuse(ErrValueTooLarge, "%s has Consul flags, which need two operations in a transaction; raise the members' --max-txn-ops", Display(c.Key))
		}
		if ok, err := k.accepts(ctx, proto.Size(guarded(c))); err != nil {
			return err
		} else if ok {
			continue
		}
		if ok, err := k.accepts(ctx, proto.Size(c.bare())); err != nil {
			return err
		} else if !ok {
			return refuse(ErrValueTooLarge, "the value of %s has %d bytes, which is more than the cluster accepts; raise the members' --max-request-bytes",
				Display(c.Key), len(c.New))
		}
		c.unguarded = true
		unguarded.add(c.Key)
	}
	if unguarded.Count > 0 {
		k.plan.Warnings = append(k.plan.Warnings, unguarded)
	}
	return nil
}

// listQuotas returns nil after an error, because etcd has no such method, and a cluster enforces
// its quotas anyway.
func (k *checker) listQuotas(ctx context.Context) *musterpb.PrefixQuotas {
	ctx, cancel := context.WithTimeout(ctx, k.timeout())
	defer cancel()
	reply, _ := musterpb.NewQuotaClient(k.Conn).QuotaList(ctx, new(emptypb.Empty))
	return reply
}

// checkPrefixQuotas checks the usage after each transaction against the quotas that the caller may
// see.
func (k *checker) checkPrefixQuotas(context.Context) error {
	for _, q := range k.quotas.GetQuotas() {
		prefix := string(q.GetPrefix())
		if !k.plan.moves && !overlap(prefix, k.plan.Prefix) && !overlap(prefix, flagsPrefix+k.plan.Prefix) {
			continue
		}
		switch need := peakUsage(q, k.plan.batches); {
		case q.GetLimitKeys() != machine.Unlimited && need.Keys > q.GetLimitKeys():
			return refuse(sdk.ErrQuotaExceeded, "the quota of %s allows %s, but %d are needed; raise it with 'muster ctl quota set'",
				Display(prefix), Keys(int(q.GetLimitKeys())), need.Keys)
		case q.GetLimitBytes() != machine.Unlimited && need.Bytes > q.GetLimitBytes():
			return refuse(sdk.ErrQuotaExceeded, "the quota of %s allows %d bytes, but %d are needed; raise it with 'muster ctl quota set'",
				Display(prefix), q.GetLimitBytes(), need.Bytes)
		}
	}
	return nil
}

// overlap reports whether a key can have both prefixes.
func overlap(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }

// peakUsage returns the highest usage of a quota after a transaction that adds to it. It sets the
// usage in q to that after the last transaction.
func peakUsage(q *musterpb.PrefixQuota, batches [][]*Change) (peak machine.Amount) {
	prefix, used := string(q.GetPrefix()), machine.Amount{Bytes: q.GetUsedBytes(), Keys: q.GetUsedKeys()}
	for _, batch := range batches {
		before := used
		for _, c := range batch {
			if strings.HasPrefix(c.Key, prefix) {
				keys, bytes := c.growth()
				used.Keys, used.Bytes = used.Keys+keys, used.Bytes+bytes
			}
			if c.writesFlags() && strings.HasPrefix(flagsPrefix+c.Key, prefix) {
				keys, bytes := c.flagsGrowth()
				used.Keys, used.Bytes = used.Keys+keys, used.Bytes+bytes
			}
		}
		if used.Keys > before.Keys {
			peak.Keys = max(peak.Keys, used.Keys)
		}
		if used.Bytes > before.Bytes {
			peak.Bytes = max(peak.Bytes, used.Bytes)
		}
	}
	q.UsedKeys, q.UsedBytes = used.Keys, used.Bytes
	return peak
}

// checkSpace checks the cluster's quota. Exceeding it would raise the NOSPACE alarm, and so stop
// the writes of all clients.
func (k *checker) checkSpace(ctx context.Context) error {
	const recordOverhead = 64 // what a member adds to the size of a put when it checks the quota
	puts := 0
	for _, c := range k.changes {
		k.need += int64(len(c.Key) + len(c.New) + recordOverhead)
		if c.NewFlags != 0 {
			const maxDigits = 20
			k.need += int64(len(flagsPrefix) + len(c.Key) + maxDigits + recordOverhead)
		}
		if c.Action == Create || c.Action == Update {
			puts++
		} else if c.Action == Delete && k.plan.moves {
			k.freed += int64(2*(len(c.Key)+recordOverhead) + c.omitted) // the key and its tombstone
		}
	}
	if puts == 0 {
		return nil // a full store accepts deletes
	}
	if s, fits := k.hasSpace(ctx, k.need); !fits {
		if err := k.checkSpaceAfterCompaction(k.need, s.DbSizeInUse, s.DbSizeQuota); err != nil {
			return err
		}
		k.plan.needsCompaction = true
	}
	if err := k.send(ctx, k.probe(opPut(k.key, nil))); isStatus(err, rpctypes.ErrGRPCNoSpace) {
		return refuse(sdk.ErrNoSpace, "the NOSPACE alarm is raised, so the cluster accepts no new values")
	}
	return nil
}

// hasSpace reports whether that many more bytes fit in the cluster's quota, or if the caller may not
// read the status.
func (c Cluster) hasSpace(ctx context.Context, need int64) (_ *pb.StatusResponse, fits bool) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout())
	defer cancel()
	s, err := pb.NewMaintenanceClient(c.Conn).Status(ctx, &pb.StatusRequest{})
	return s, err != nil || s.DbSizeQuota <= 0 || s.DbSizeInUse+need <= s.DbSizeQuota
}

// checkSpaceAfterCompaction checks changes that fit only if the cluster discards history for them.
func (k *checker) checkSpaceAfterCompaction(need, used, quota int64) error {
	const text = "the changes need about %d bytes, but only %d bytes of the cluster's quota are free"
	if k.quotas == nil || k.quotas.LiveBytes == nil {
		return refuse(sdk.ErrNoSpace, text+"; raise the members' --quota-backend-bytes, "+
			"or free space with 'muster ctl compaction'", need, max(0, quota-used))
	}

	live := k.quotas.GetLiveBytes()
	switch {
	case k.plan.fromHistory && live+2*need > quota:
		// The first writes would cause the compaction of the only copy of the other keys.
		return refuse(sdk.ErrNoSpace, "the changes need about %d bytes, which do not fit in the cluster's quota "+
			"beside the old versions; save those with 'muster ctl export --at', and import that file", need)
	case !k.plan.fromHistory && live+need-k.freed > machine.ClearsAt(quota):
		// Beyond this, no compaction could clear an alarm that the writes raise.
		return refuse(sdk.ErrNoSpace, text+"; delete keys, or raise the members' --quota-backend-bytes",
			need, max(0, quota-used))
	}
	return nil
}
