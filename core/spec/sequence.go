package spec

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// ErrUnrelated means that a prefix holds keys that a sequence would not store.
var ErrUnrelated = errors.New("the prefix holds data that is not part of a sequence")

// maxNumber bounds the numbers in a tail.
const maxNumber = 1 << 61

// A tail is the value of a sequence's key "tail".
type tail struct {
	Seq   int64  `json:"seq"`   // the last number
	Bytes int64  `json:"bytes"` // the size of all values ever appended
	Cut   int64  `json:"cut"`   // trimming has passed all lower numbers
	Marks []mark `json:"marks,omitempty"`
}

// A mark says that the values from Seq onward have a size of at most tail.Bytes - Bytes.
type mark struct {
	Seq   int64 `json:"seq"`
	Bytes int64 `json:"bytes"`
}

var valueName = regexp.MustCompile(`^log/([0-9a-f]{16})-[0-9a-f]{8}$`)

func named(prefix []byte, name string) []byte { return slices.Concat(prefix, []byte(name)) }

func bound(prefix []byte, number int64) []byte {
	return fmt.Appendf(nil, "%slog/%016x", prefix, number)
}

func (s *State) tail(prefix []byte) (t tail, err error) {
	kv := s.Get(named(prefix, "tail"))
	if kv == nil {
		return t, nil
	}
	d := json.NewDecoder(bytes.NewReader(kv.Value))
	d.DisallowUnknownFields()
	if !json.Valid(kv.Value) || bytes.Contains(kv.Value, []byte("null")) || d.Decode(&t) != nil ||
		min(t.Seq, t.Bytes, t.Cut) < 0 || max(t.Seq, t.Bytes, t.Cut) > maxNumber || t.Cut > t.Seq+1 {
		return t, ErrUnrelated
	}
	for _, m := range t.Marks {
		if min(m.Seq, m.Bytes) < -maxNumber || max(m.Seq, m.Bytes) > maxNumber {
			return t, ErrUnrelated
		}
	}
	return t, nil
}

// Position returns the current position of a sequence.
func (s *State) Position(prefix []byte) (*musterpb.SequencePosition, error) {
	t, err := s.tail(prefix)
	if err != nil {
		return nil, err
	}
	created := s.Get(named(prefix, "tail")).GetCreateRevision()
	return &musterpb.SequencePosition{Revision: s.rev, Created: created, Last: t.Seq}, nil
}

// isStale reports whether a request that was made at the given position has no effect.
func (s *State) isStale(prefix []byte, since *musterpb.SequencePosition) bool {
	tailKey, fenceKey := named(prefix, "tail"), named(prefix, "fence")
	if since.GetRevision() > s.rev || s.Get(fenceKey).GetModRevision() > since.GetRevision() ||
		s.Get(tailKey).GetCreateRevision() != since.GetCreated() {
		return true
	}
	if since.GetCreated() != 0 {
		return false
	}

	// Deleting the sequence must not revive a request that was made before the sequence existed.
	return since.GetRevision() < max(s.compactRev, 1) || slices.ContainsFunc(s.past, func(e *mvccpb.Event) bool {
		return e.Kv.ModRevision > since.GetRevision() &&
			(bytes.Equal(e.Kv.Key, tailKey) || bytes.Equal(e.Kv.Key, fenceKey))
	})
}

// Append appends values to a sequence and trims it, or writes its fence.
func (s *State) Append(r *musterpb.AppendRequest) (*musterpb.AppendResponse, error) {
	txn, err := s.AppendTxn(r)
	if err != nil {
		return nil, err
	}
	p := s.plan(txn)
	if err := s.checkPlan(p); err != nil {
		return nil, err
	}
	if err := s.checkQuotas(func(c *change) { c.fencing = r.Fence; c.execute(p) }); err != nil {
		return nil, err
	}
	c := change{s: s}
	c.execute(p)
	c.commit()

	position, err := s.Position(r.Prefix)
	return &musterpb.AppendResponse{Appended: len(txn.Success) > 0 && !r.Fence, Position: position}, err
}

// AppendTxn returns the writes of a request, without executing them. The request needs permission
// for them, and to read and write the tail.
func (s *State) AppendTxn(r *musterpb.AppendRequest) (*pb.TxnRequest, error) {
	n := int64(len(r.Values))
	if len(r.Prefix) == 0 {
		return nil, rpctypes.ErrEmptyKey
	}
	if n > 128 || n > 1 && n*int64(len(r.Prefix)) > 2<<20 {
		return nil, rpctypes.ErrTooManyOps
	}
	t, err := s.tail(r.Prefix)
	txn := &pb.TxnRequest{}
	if err != nil || s.isStale(r.Prefix, r.Since) || n == 0 && !r.Fence {
		return txn, err
	}
	put := func(key, value []byte, lease int64) {
		p := &pb.PutRequest{Key: key, Value: value, Lease: lease}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: p}})
	}

	if r.Fence {
		if old := s.Get(named(r.Prefix, "fence")); len(old.GetValue()) > 0 || old.GetLease() != 0 {
			return nil, ErrUnrelated
		}
		put(named(r.Prefix, "fence"), nil, 0)
		return txn, nil
	}

	next, err := s.nextTail(t, r)
	if err != nil {
		return nil, err
	}
	record, err := json.Marshal(next)
	put(named(r.Prefix, "tail"), record, 0)
	if from := max(t.Cut, 1); next.Cut > from {
		d := &pb.DeleteRangeRequest{Key: bound(r.Prefix, from), RangeEnd: bound(r.Prefix, next.Cut)}
		trim := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: d}}
		txn.Success = append(txn.Success, trim)
	}
	for i, v := range r.Values {
		put(fmt.Appendf(bound(r.Prefix, t.Seq+1+int64(i)), "-%08x", r.Nonce), v, r.Lease)
	}
	return txn, err
}

// nextTail returns the tail after r's values have been appended and older ones trimmed.
func (s *State) nextTail(t tail, r *musterpb.AppendRequest) (tail, error) {
	n, added := int64(len(r.Values)), int64(len(slices.Concat(r.Values...)))
	next := tail{Seq: t.Seq + n, Bytes: t.Bytes + added, Cut: max(t.Cut, 1)}
	if max(next.Seq, next.Bytes) > maxNumber ||
		len(inRange(s.keys, bound(r.Prefix, t.Seq+1), bound(r.Prefix, next.Seq+1))) > 0 {
		return next, ErrUnrelated
	}

	// Only the mark that covers all retained values is kept.
	base := mark{Seq: 1}
	for _, m := range t.Marks {
		if m.Seq <= next.Cut {
			base = m
		}
	}

	old := inRange(s.keys, bound(r.Prefix, next.Cut), bound(r.Prefix, t.Seq+1))
	size := func(kvs []*mvccpb.KeyValue) (sum int64) {
		for _, kv := range kvs {
			sum += int64(len(kv.Value))
		}
		return sum
	}
	drop := 0
	for r.MaxCount > 0 && drop < len(old) && int64(len(old)-drop)+n > r.MaxCount {
		drop++
	}
	base.Bytes = min(base.Bytes+size(old[:drop]), t.Bytes)

	// If the mark allows that the size limit is exceeded, measure. If it is, drop what is necessary,
	// and then as much as fits in the slack.
	measures := r.MaxBytes > 0 && next.Bytes-base.Bytes > r.MaxBytes
	if measures && size(old[drop:])+added > r.MaxBytes {
		for drop < len(old) &&
			(size(old[drop:])+added > r.MaxBytes || size(old[drop+1:])+added >= r.MaxBytes-r.MaxBytes/8) {
			drop++
		}
	}

	for _, kv := range old[:drop] {
		name := valueName.FindSubmatch(kv.Key[len(r.Prefix):])
		if name == nil {
			return next, ErrUnrelated
		}
		number, _ := strconv.ParseInt(string(name[1]), 16, 64) // the range holds no larger number than t.Seq
		next.Cut = number + 1
	}
	if measures {
		base = mark{next.Cut, t.Bytes - size(old[drop:])}
	}
	if r.MaxBytes > 0 || len(t.Marks) > 0 {
		next.Marks = []mark{base}
	}
	return next, nil
}
