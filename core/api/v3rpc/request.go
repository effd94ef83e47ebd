package v3rpc

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// putRequest is an etcdserverpb.PutRequest that is decoded in place. The field body holds the
// encoded message, which normally becomes the command without being re-encoded.
//
// The command that is executed must be the one that was validated, so every decoder must interpret
// these bytes in the same way. A message is therefore re-encoded if any of its fields is repeated,
// unknown, mistyped, padded or out of order.
type putRequest struct {
	buf                      mem.Buffer // backs the field body until release is called
	body                     []byte
	key                      []byte
	valueLen                 int
	lease                    int64
	ignoreValue, ignoreLease bool
	prevKV                   bool
}

func (r *putRequest) unmarshalWire(data mem.BufferSlice) error {
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	if err := r.decode(buf.ReadOnlyData()); err != nil {
		buf.Free()
		return err
	}
	r.buf = buf
	return nil
}

func (r *putRequest) release() {
	if r.buf != nil {
		r.buf.Free()
	}
	*r = putRequest{}
}

func (r *putRequest) decode(body []byte) error {
	*r = putRequest{body: body}
	var value []byte
	var last protowire.Number
	canonical, size := true, 0
	for rest := body; len(rest) > 0; {
		var f pbwire.Field
		var err error
		if f, rest, err = pbwire.Next(rest); err != nil {
			return err
		}
		if f.Num <= last || isZero(&f) {
			canonical = false
		}
		last = f.Num
		size += minSize(&f)
		switch {
		case f.Num == 1 && f.Type == protowire.BytesType:
			r.key = f.Bytes
		case f.Num == 2 && f.Type == protowire.BytesType:
			value = f.Bytes
		case f.Num == 3 && f.Type == protowire.VarintType:
			r.lease = int64(f.Uint)
		case f.Num == 4 && f.Type == protowire.VarintType:
			r.prevKV = f.Uint != 0
			canonical = canonical && f.Uint == 1
		case f.Num == 5 && f.Type == protowire.VarintType:
			r.ignoreValue = f.Uint != 0
			canonical = canonical && f.Uint == 1
		case f.Num == 6 && f.Type == protowire.VarintType:
			r.ignoreLease = f.Uint != 0
			canonical = canonical && f.Uint == 1
		default:
			canonical = false
		}
	}
	r.valueLen = len(value)
	// A message with padded tags, lengths or numbers is longer than its canonical size.
	if !canonical || size != len(body) {
		b := make([]byte, 0, len(body))
		if len(r.key) > 0 {
			b = pbwire.AppendBytes(b, 1, r.key)
		}
		if len(value) > 0 {
			b = pbwire.AppendBytes(b, 2, value)
		}
		b = pbwire.AppendInt(b, 3, r.lease)
		b = pbwire.AppendBool(b, 4, r.prevKV)
		b = pbwire.AppendBool(b, 5, r.ignoreValue)
		r.body = pbwire.AppendBool(b, 6, r.ignoreLease)
	}
	return nil
}

// rangeRequest is an etcdserverpb.RangeRequest decoded in place. The fields key and end alias the
// received buffer, which is held until release is called.
type rangeRequest struct {
	buf                                  mem.Buffer
	key, end                             []byte
	limit, rev                           int64
	order, target                        int32
	serializable, keysOnly, countOnly    bool
	minMod, maxMod, minCreate, maxCreate int64
}

func (r *rangeRequest) unmarshalWire(data mem.BufferSlice) error {
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	if err := r.decode(buf.ReadOnlyData()); err != nil {
		buf.Free()
		return err
	}
	r.buf = buf
	return nil
}

func (r *rangeRequest) release() {
	if r.buf != nil {
		r.buf.Free()
	}
	*r = rangeRequest{}
}

func (r *rangeRequest) decode(body []byte) error {
	*r = rangeRequest{}
	for rest := body; len(rest) > 0; {
		var f pbwire.Field
		var err error
		if f, rest, err = pbwire.Next(rest); err != nil {
			return err
		}
		if f.Type == protowire.BytesType {
			switch f.Num {
			case 1:
				r.key = f.Bytes
			case 2:
				r.end = f.Bytes
			}
			continue
		}
		if f.Type != protowire.VarintType {
			continue
		}
		switch f.Num {
		case 3:
			r.limit = int64(f.Uint)
		case 4:
			r.rev = int64(f.Uint)
		case 5:
			r.order = int32(f.Uint)
		case 6:
			r.target = int32(f.Uint)
		case 7:
			r.serializable = f.Uint != 0
		case 8:
			r.keysOnly = f.Uint != 0
		case 9:
			r.countOnly = f.Uint != 0
		case 10:
			r.minMod = int64(f.Uint)
		case 11:
			r.maxMod = int64(f.Uint)
		case 12:
			r.minCreate = int64(f.Uint)
		case 13:
			r.maxCreate = int64(f.Uint)
		}
	}
	return nil
}

func (r *rangeRequest) options() mvcc.RangeOptions {
	return mvcc.RangeOptions{
		Key: r.key, End: r.end, Rev: r.rev, Limit: r.limit, CountOnly: r.countOnly, KeysOnly: r.keysOnly,
		MinMod: r.minMod, MaxMod: r.maxMod, MinCreate: r.minCreate, MaxCreate: r.maxCreate,
		SortBy: mvcc.SortTarget(r.target), Order: mvcc.SortOrder(r.order),
	}
}

// isPointRead reports whether the request reads one key at the current revision.
func (r *rangeRequest) isPointRead() bool {
	return len(r.end) == 0 && r.rev <= 0 && !r.countOnly &&
		r.minMod == 0 && r.maxMod == 0 && r.minCreate == 0 && r.maxCreate == 0
}

// txnRequest is an etcdserverpb.TxnRequest whose cost is checked before it is decoded.
type txnRequest struct {
	pb.TxnRequest
	maxOps  int
	costErr error
}

func (r *txnRequest) unmarshalWire(data mem.BufferSlice) error {
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buf.Free()
	if r.costErr = machine.CheckTxnCost(buf.ReadOnlyData(), r.maxOps); r.costErr != nil {
		return nil
	}
	return proto.Unmarshal(buf.ReadOnlyData(), &r.TxnRequest)
}

// isZero reports whether f has proto3's default value, which a canonical encoder omits.
func isZero(f *pbwire.Field) bool {
	return f.Type == protowire.VarintType && f.Uint == 0 || f.Type == protowire.BytesType && len(f.Bytes) == 0
}

// minSize returns the canonical encoded size of f, whose number must be below 16.
func minSize(f *pbwire.Field) int {
	if f.Type == protowire.BytesType {
		return 1 + protowire.SizeBytes(len(f.Bytes))
	}
	return 1 + protowire.SizeVarint(f.Uint)
}

// keepAliveRequest is etcdserverpb.LeaseKeepAliveRequest.
type keepAliveRequest struct{ id int64 }

func (r *keepAliveRequest) unmarshalWire(data mem.BufferSlice) error {
	// A canonically encoded request has at most twelve bytes. It fits in one buffer, so
	// MaterializeToBuffer does not copy it.
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buf.Free()
	return r.decode(buf.ReadOnlyData())
}

func (r *keepAliveRequest) decode(body []byte) error {
	r.id = 0
	for rest := body; len(rest) > 0; {
		var f pbwire.Field
		var err error
		if f, rest, err = pbwire.Next(rest); err != nil {
			return err
		}
		if f.Num == 1 && f.Type == protowire.VarintType {
			r.id = int64(f.Uint)
		}
	}
	return nil
}
