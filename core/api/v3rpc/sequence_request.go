package v3rpc

import (
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/protocol/sequence"
)

// appendRequest is a musterpb.AppendRequest that is decoded in place. Its encoding becomes the command
// unchanged, so it may have only fields that every member interprets in the same way.
type appendRequest struct {
	buf       mem.Buffer // backs body and prefix until release is called
	body      []byte
	prefix    []byte
	values    int
	forbidden protowire.Number // a field that is unknown, mistyped, or not for clients
}

func (r *appendRequest) unmarshalWire(data mem.BufferSlice) error {
	r.buf = data.MaterializeToBuffer(mem.DefaultBufferPool())
	return r.decode(r.buf.ReadOnlyData())
}

func (r *appendRequest) release() {
	if r.buf != nil {
		r.buf.Free()
	}
	*r = appendRequest{}
}

func (r *appendRequest) decode(body []byte) (err error) {
	const prefix, values, nonce, lease, maxBytes, since = 1, 2, 3, 4, 6, 7
	r.body = body
	for rest := body; len(rest) > 0; {
		var f pbwire.Field
		if f, rest, err = pbwire.Next(rest); err != nil {
			return err
		}
		switch isBytes := f.Type == protowire.BytesType; {
		case f.Num == prefix && isBytes:
			r.prefix = f.Bytes
		case f.Num == values && isBytes:
			r.values++
		case f.Num == nonce && f.Type == protowire.Fixed32Type:
		case f.Num >= lease && f.Num <= maxBytes && f.Type == protowire.VarintType:
		case f.Num == since && isBytes && isPosition(f.Bytes):
		default:
			r.forbidden = f.Num
		}
	}
	return nil
}

// isPosition reports whether b is a musterpb.SequencePosition without unknown fields.
func isPosition(b []byte) bool {
	const lastField = 3
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil || f.Num > lastField || f.Type != protowire.VarintType {
			return false
		}
		b = rest
	}
	return true
}

// check validates the request. Its size counts as that of a txn, which has the prefix in each key.
func (r *appendRequest) check(limits machine.Settings) error {
	switch {
	case r.forbidden != 0:
		return status.Errorf(codes.InvalidArgument,
			"muster: field %d of the AppendRequest is invalid, unknown or not for clients", r.forbidden)
	case len(r.prefix) == 0:
		return rpctypes.ErrGRPCEmptyKey
	case !sequence.Fits(len(r.prefix), r.values):
		return rpctypes.ErrGRPCTooManyOps
	case int64(len(r.body))+int64(r.values)*int64(len(r.prefix)) > limits.MaxRequestBytes:
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return nil
}
