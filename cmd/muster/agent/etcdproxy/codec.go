package etcdproxy

import (
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"

	"github.com/musterhq/muster/core/wire"
)

// raw is a message that stays encoded.
type raw []byte

// codec passes *raw and mem.BufferSlice through, and treats other messages as protobuf.
type codec struct{}

var withCodec = grpc.ForceCodecV2(codec{})

func (codec) Name() string { return proto.Name }

func (codec) Marshal(v any) (mem.BufferSlice, error) {
	switch m := v.(type) {
	case *raw:
		return mem.BufferSlice{mem.SliceBuffer(*m)}, nil
	case mem.BufferSlice:
		return m, nil
	}
	return encoding.GetCodecV2(proto.Name).Marshal(v)
}

func (codec) Unmarshal(data mem.BufferSlice, v any) error {
	if m, ok := v.(*raw); ok {
		*m = data.Materialize()
		return nil
	}
	return encoding.GetCodecV2(proto.Name).Unmarshal(data, v)
}

// revision reads the revision in a reply's header, which is field 1 of all of etcd's replies. It is 0 if there is none.
func (m raw) revision() int64 {
	field := func(msg []byte, number int) wire.Field {
		for len(msg) > 0 {
			f, rest, err := wire.Next(msg)
			if err != nil || int(f.Num) == number {
				return f
			}
			msg = rest
		}
		return wire.Field{}
	}
	return int64(field(field(m, 1).Bytes, 3).Uint)
}
