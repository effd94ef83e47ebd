package etcdproxy

import (
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/limit/budget"
)

// raw is a message that is passed through without decoding.
type raw []byte

// relayed is a member's reply that is forwarded without being copied out of its receive buffers.
// Sending the reply frees those buffers.
type relayed struct{ data mem.BufferSlice }

// head returns the first bytes of the reply, which contain its header.
func (m *relayed) head() raw {
	const enough = 128
	if len(m.data) == 1 {
		return m.data[0].ReadOnlyData()
	}
	head := make([]byte, enough)
	return head[:m.data.CopyTo(head)]
}

// codec is a gRPC codec that passes messages of the types *raw, *relayed and mem.BufferSlice
// through unchanged. It treats all other messages as protobuf.
type codec struct{}

var withCodec = grpc.ForceCodecV2(codec{})

func (codec) Name() string { return proto.Name }

func (codec) Marshal(v any) (mem.BufferSlice, error) {
	switch m := v.(type) {
	case *raw:
		return mem.BufferSlice{mem.SliceBuffer(*m)}, nil
	case *relayed:
		return m.data, nil
	case mem.BufferSlice:
		return m, nil
	}
	return encoding.GetCodecV2(proto.Name).Marshal(v)
}

func (codec) Unmarshal(data mem.BufferSlice, v any) error {
	switch m := v.(type) {
	case *raw:
		*m = data.Materialize()
		return nil
	case *relayed:
		// Copy a small reply, so that it does not keep much larger buffers alive.
		if data.Len() <= budget.Small {
			m.data = mem.BufferSlice{mem.SliceBuffer(data.Materialize())}
			return nil
		}
		data.Ref()
		m.data = slices.Clone(data)
		return nil
	}
	return encoding.GetCodecV2(proto.Name).Unmarshal(data, v)
}

// revision returns the revision in a reply's header, or 0 if there is none. The header is field 1
// of every etcd reply.
func (m raw) revision() int64 {
	field := func(msg []byte, number int) pbwire.Field {
		for len(msg) > 0 {
			f, rest, err := pbwire.Next(msg)
			if err != nil || int(f.Num) == number {
				return f
			}
			msg = rest
		}
		return pbwire.Field{}
	}
	return int64(field(field(m, 1).Bytes, 3).Uint)
}
