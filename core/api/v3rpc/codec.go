package v3rpc

import (
	"errors"
	"fmt"

	"google.golang.org/grpc/encoding"
	// Registers the standard protobuf codec, which handles all messages that do not encode
	// themselves.
	_ "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
)

// A wireReply is a reply that encodes itself. marshalWire is called exactly once, so an
// implementation may recycle itself during the call.
type wireReply interface {
	marshalWire() (mem.BufferSlice, error)
}

// A wireRequest is a request that decodes itself. gRPC frees the input buffers when unmarshalWire
// returns. To keep any of their bytes, an implementation must copy them or take a reference to the
// buffers.
type wireRequest interface {
	unmarshalWire(data mem.BufferSlice) error
}

// errMalformed reports invalid protobuf. grpc sends it to the client with code Internal.
var errMalformed = errors.New("malformed protobuf message")

// codec lets frequent messages encode and decode themselves, and uses ordinary protobuf for the
// rest. It replaces the "proto" codec on this server only. Clients see no difference.
type codec struct {
	proto encoding.CodecV2
}

func newCodec() codec { return codec{proto: encoding.GetCodecV2("proto")} }

func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	if m, ok := v.(wireReply); ok {
		return m.marshalWire()
	}
	return c.proto.Marshal(v)
}

func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	if m, ok := v.(wireRequest); ok {
		if m.unmarshalWire(data) != nil {
			return fmt.Errorf("%T: %w", v, errMalformed)
		}
		return nil
	}
	return c.proto.Unmarshal(data, v)
}

func (c codec) Name() string { return "proto" }
