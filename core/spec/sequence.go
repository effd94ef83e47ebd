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
)

// ErrUnrelated means that a prefix holds keys that a sequence would not store.
var ErrUnrelated = errors.New("the prefix holds data that is not part of a sequence")

// An AppendRequest has the fields of the message of that name, except its position.
type AppendRequest interface {
	GetPrefix() []byte
	GetValues() [][]byte
	GetNonce() uint32
	GetLease() int64
	GetMaxCount() int64
	GetMaxBytes() int64
	GetFence() bool
}

// Since is the position at which an AppendRequest was made.
type Since interface {
	GetRevision() int64
	GetCreated() int64
}

// A Position is the store's revision, the create revision of a sequence's tail, and its last number.
type Position struct{ Revision, Created, Last int64 }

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
func (s *State) Position(prefix []byte) (Position, error) {
	t, err := s.tail(prefix)
	if err != nil {
		return Position{}, err
	}
	created := s.Get(named(prefix, "tail")).GetCreateRevision()
	return Position{Revision: s.rev, Created: created, Last: t.Seq}, nil
}

// isStale reports whether a request that was made at the given position has no effect.
func (s *State) isStale(prefix []byte, since Since) bool {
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
func (s *State) Append(r AppendRequest, since Since) (appended bool, after Position, err error) {
	txn, err := s.AppendScope(r, since)
	if err == nil {
		err = s.checkPlan(s.plan(txn))
	}
	if err == nil && len(txn.Success) > 0 && !r.GetFence() {
		txn, err = s.appendTxn(r)
	}
	if err != nil {
		return false, after, err
	}
	p := s.plan(txn)
	if err := s.checkQuotas(func(c *change) { c.fencing = r.GetFence(); c.execute(p) }); err != nil {
		return false, after, err
	}
	c := change{s: s}
	c.execute(p)
	c.commit()

	after, err = s.Position(r.GetPrefix())
	return len(txn.Success) > 0 && !r.GetFence(), after, err
}

// AppendScope returns the most that a request may write, which is known without reading the values.
// The request needs permission for that, and to read and write the tail. Permission to write all
// values also covers the fence.
func (s *State) AppendScope(r AppendRequest, since Since) (*pb.TxnRequest, error) {
	prefix, n := r.GetPrefix(), int64(len(r.GetValues()))
	if len(prefix) == 0 {
		return nil, rpctypes.ErrEmptyKey
	}
	if n > 128 || n > 1 && n*int64(len(prefix)) > 2<<20 {
		return nil, rpctypes.ErrTooManyOps
	}
	t, err := s.tail(prefix)
	if err != nil || s.isStale(prefix, since) || n == 0 && !r.GetFence() {
		return &pb.TxnRequest{}, err
	}
	if r.GetFence() {
		if old := s.Get(named(prefix, "fence")); len(old.GetValue()) > 0 || old.GetLease() != 0 {
			return nil, ErrUnrelated
		}
		return &pb.TxnRequest{Success: []*pb.RequestOp{putOp(named(prefix, "fence"), nil, 0)}}, nil
	}
	if r.GetMaxCount() > 0 || r.GetMaxBytes() > 0 {
		return appendWrites(r, t, nil, t.Seq+1), nil
	}
	return appendWrites(r, t, nil, 0), nil
}

// appendTxn returns the writes of a request that has values.
func (s *State) appendTxn(r AppendRequest) (*pb.TxnRequest, error) {
	t, err := s.tail(r.GetPrefix())
	if err != nil {
		return nil, err
	}
	next, err := s.nextTail(t, r)
	if err != nil {
		return nil, err
	}
	record, err := json.Marshal(next)
	return appendWrites(r, t, record, next.Cut), err
}

// appendWrites returns a txn that replaces the tail t with record, deletes the values before the
// number cut, and stores r's values.
func appendWrites(r AppendRequest, t tail, record []byte, cut int64) *pb.TxnRequest {
	prefix := r.GetPrefix()
	ops := []*pb.RequestOp{putOp(named(prefix, "tail"), record, 0)}
	if from := max(t.Cut, 1); cut > from {
		d := &pb.DeleteRangeRequest{Key: bound(prefix, from), RangeEnd: bound(prefix, cut)}
		ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: d}})
	}
	for i, v := range r.GetValues() {
		ops = append(ops, putOp(fmt.Appendf(bound(prefix, t.Seq+1+int64(i)), "-%08x", r.GetNonce()), v, r.GetLease()))
	}
	return &pb.TxnRequest{Success: ops}
}

func putOp(key, value []byte, lease int64) *pb.RequestOp {
	p := &pb.PutRequest{Key: key, Value: value, Lease: lease}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: p}}
}

// nextTail returns the tail after r's values have been appended and older ones trimmed.
func (s *State) nextTail(t tail, r AppendRequest) (tail, error) {
	prefix, maxBytes := r.GetPrefix(), r.GetMaxBytes()
	n, added := int64(len(r.GetValues())), int64(len(slices.Concat(r.GetValues()...)))
	next := tail{Seq: t.Seq + n, Bytes: t.Bytes + added, Cut: max(t.Cut, 1)}
	if max(next.Seq, next.Bytes) > maxNumber ||
		len(inRange(s.keys, bound(prefix, t.Seq+1), bound(prefix, maxNumber+1))) > 0 {
		return next, ErrUnrelated
	}

	// Only the mark that covers all retained values is kept.
	base := mark{Seq: 1}
	for _, m := range t.Marks {
		if m.Seq <= next.Cut {
			base = m
		}
	}

	old := inRange(s.keys, bound(prefix, next.Cut), bound(prefix, t.Seq+1))
	size := func(kvs []*mvccpb.KeyValue) (sum int64) {
		for _, kv := range kvs {
			sum += int64(len(kv.Value))
		}
		return sum
	}
	drop := 0
	for r.GetMaxCount() > 0 && drop < len(old) && int64(len(old)-drop)+n > r.GetMaxCount() {
		drop++
	}
	base.Bytes = min(base.Bytes+size(old[:drop]), t.Bytes)

	// If the mark allows that the size limit is exceeded, measure. If it is, drop what is necessary,
	// and then as much as fits in the slack.
	measures := maxBytes > 0 && next.Bytes-base.Bytes > maxBytes
	if measures && size(old[drop:])+added > maxBytes {
		for drop < len(old) &&
			(size(old[drop:])+added > maxBytes || size(old[drop+1:])+added >= maxBytes-maxBytes/8) {
			drop++
		}
	}

	for _, kv := range old[:drop] {
		name := valueName.FindSubmatch(kv.Key[len(prefix):])
		if name == nil {
			return next, ErrUnrelated
		}
		number, _ := strconv.ParseInt(string(name[1]), 16, 64) // the range holds no larger number than t.Seq
		next.Cut = number + 1
	}
	if measures {
		base = mark{next.Cut, t.Bytes - size(old[drop:])}
	}
	if maxBytes > 0 || len(t.Marks) > 0 {
		next.Marks = []mark{base}
	}
	return next, nil
}
