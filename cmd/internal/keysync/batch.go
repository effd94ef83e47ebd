package keysync

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

func opPut(key string, value []byte) *pb.RequestOp { return opPutLeased(key, value, 0) }

func opPutLeased(key string, value []byte, lease int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: value, Lease: lease}}}
}

func opDelete(key, end []byte) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key, RangeEnd: end}}}
}

func modifiedAt(key string, revision int64) *pb.Compare {
	return &pb.Compare{Key: []byte(key), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision}}
}

// writesFlags reports whether the change also writes or deletes the key that stores its flags. A
// put without flags need not, because the put invalidates the old flags.
func (c *Change) writesFlags() bool { return c.NewFlags != 0 || c.Action == Delete && c.OldFlags != 0 }

// ops returns the operations that make the change.
func (c *Change) ops() []*pb.RequestOp {
	switch {
	case c.Action == keep:
		return nil
	case c.Action == Delete && c.writesFlags():
		return []*pb.RequestOp{opDelete([]byte(c.Key), nil), opDelete([]byte(flagsPrefix+c.Key), nil)}
	case c.Action == Delete:
		return []*pb.RequestOp{opDelete([]byte(c.Key), nil)}
	case c.writesFlags():
		return []*pb.RequestOp{opPut(c.Key, c.New), opPut(flagsPrefix+c.Key, strconv.AppendUint(nil, c.NewFlags, 10))}
	case c.delayMarker() != "":
		// Writing the marker fails if the delay is over, when nothing would release the item.
		return []*pb.RequestOp{opPut(c.Key, c.New), opPutLeased(c.delayMarker(), nil, c.lease)}
	}
	return []*pb.RequestOp{opPutLeased(c.Key, c.New, c.lease)}
}

// condition returns the comparison that holds while the change is still valid.
func (c *Change) condition() *pb.Compare {
	if c.kind != message {
		return modifiedAt(c.Key, c.guard)
	}
	// No other message may have the same number, whatever its nonce.
	key, end := prefixRange(c.Key[:strings.LastIndexByte(c.Key, '-')+1])
	free := modifiedAt(string(key), 0)
	free.RangeEnd = end
	return free
}

// guarded returns the transaction that makes the changes unless one of their keys has changed.
func guarded(changes ...*Change) *pb.TxnRequest {
	t := new(pb.TxnRequest)
	markers := map[string]bool{} // a transaction may write a key only once
	for _, c := range changes {
		ops := c.ops()
		if marker := c.delayMarker(); markers[marker] {
			ops = ops[:1]
		} else if marker != "" {
			markers[marker] = true
		}
		t.Compare, t.Success = append(t.Compare, c.condition()), append(t.Success, ops...)
	}
	return t
}

// bare returns the smallest request that makes the change. It has no condition.
func (c *Change) bare() proto.Message {
	ops := c.ops()
	switch {
	case len(ops) > 1:
		return &pb.TxnRequest{Success: ops}
	case c.Action == Delete:
		return ops[0].GetRequestDeleteRange()
	}
	return ops[0].GetRequestPut()
}

// growth returns what the change adds to the usage of a prefix quota.
func (c *Change) growth() (keys, bytes int64) {
	switch c.Action {
	case Create:
		return 1, int64(len(c.Key) + len(c.New))
	case Delete:
		return -1, -int64(len(c.Key) + len(c.Old) + c.omitted)
	}
	return 0, int64(len(c.New) - len(c.Old) - c.omitted)
}

// flagsGrowth is like growth, for the key that stores the flags. The change must write that key.
func (c *Change) flagsGrowth() (keys, bytes int64) {
	if c.Action != Delete {
		keys, bytes = 1, int64(len(flagsPrefix)+len(c.Key)+len(strconv.FormatUint(c.NewFlags, 10)))
	}
	if c.flagsSize > 0 {
		keys, bytes = keys-1, bytes-c.flagsSize
	}
	return keys, bytes
}

// order returns the changes, which are sorted by key, in the order in which to make them. Changes
// that free space come first, so that a quota that admits the result also admits the steps. The
// marker of a v2 directory that gets new contents is deleted last, so that the directory never
// disappears. Live records have their own order; see liveKind.
func order(changes []Change) []*Change {
	var shrink, grow, markers []*Change
	nextCreated := ""
	for i := len(changes) - 1; i >= 0; i-- {
		c := &changes[i]
		switch _, bytes := c.growth(); {
		case c.Action == Delete && c.Key[0] == '/' && strings.HasSuffix(c.Key, "/") && strings.HasPrefix(nextCreated, c.Key):
			markers = append(markers, c)
		case bytes <= 0:
			shrink = append(shrink, c)
		default:
			grow = append(grow, c)
		}
		if c.Action == Create {
			nextCreated = c.Key
		}
	}
	all := slices.Concat(markers, grow, shrink)
	slices.Reverse(all)
	slices.SortStableFunc(all, func(a, b *Change) int { return cmp.Compare(a.kind, b.kind) })
	return all
}

// split divides the changes into transactions within the limits. sizes holds the encoded size of
// each change. A change that exceeds a limit gets a transaction of its own, which it shares only
// with a change that is joined to it. split also returns the size of the largest other transaction
// with several changes.
func split(changes []*Change, sizes []int, maxOps, maxBytes int) (batches [][]*Change, largest int) {
	start, ops, size := 0, 0, 0
	for i, next := 0, 0; i < len(changes); i = next {
		n, bytes := 0, 0
		for ; next == i || (next < len(changes) && changes[next].joined); next++ {
			n, bytes = n+changes[next].width(), bytes+sizes[next]
		}
		if i > start && (ops+n > maxOps || size+bytes > maxBytes) {
			batches = append(batches, changes[start:i])
			start, ops, size = i, 0, 0
		}
		ops, size = ops+n, size+bytes
		if i > start {
			largest = max(largest, size)
		}
	}
	return append(batches, changes[start:]), largest
}

// width returns how much the change counts towards the limit on a transaction's operations.
func (c *Change) width() int {
	if c.writesFlags() || c.delayMarker() != "" {
		return 2
	}
	return 1
}
