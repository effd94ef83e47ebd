package pbwire

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// The numbers of the fields that hold an origin (see core/machine.Origin). etcd has no such fields.
const (
	RequestOrigin = 100 // in a PutRequest or DeleteRangeRequest
	StoredOrigin  = 15  // in a KeyValue
)

// SetOrigin sets the origin of a put or delete in a transaction.
func SetOrigin(request proto.Message, origin int64) {
	request.ProtoReflect().SetUnknown(AppendInt(nil, RequestOrigin, origin))
}

// Origin returns the origin that m has in the field num, or 0.
func Origin(m proto.Message, num protowire.Number) (origin int64) {
	for b := []byte(m.ProtoReflect().GetUnknown()); len(b) > 0; {
		f, rest, err := Next(b)
		if err != nil {
			return 0
		}
		if f.Num == num && f.Type == protowire.VarintType {
			origin = int64(f.Uint)
		}
		b = rest
	}
	return origin
}
