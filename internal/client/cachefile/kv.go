package cachefile

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/sdk"
)

// The fields of mvccpb.KeyValue. Keys are converted by hand, because package proto copies values.
const (
	fieldKey protowire.Number = iota + 1
	fieldCreate
	fieldMod
	fieldVersion
	fieldValue
	fieldLease
)

func appendKey(b []byte, key string) []byte {
	return protowire.AppendString(protowire.AppendTag(b, fieldKey, protowire.BytesType), key)
}

// appendFields encodes all of kv but its key.
func appendFields(b []byte, kv sdk.KV) []byte {
	b = appendInt(appendInt(appendInt(b, fieldCreate, kv.CreateRevision), fieldMod, kv.ModRevision), fieldVersion, kv.Version)
	if len(kv.Value) > 0 {
		b = protowire.AppendBytes(protowire.AppendTag(b, fieldValue, protowire.BytesType), kv.Value)
	}
	return appendInt(b, fieldLease, kv.Lease)
}

func appendInt(b []byte, field protowire.Number, v int64) []byte {
	if v == 0 {
		return b
	}
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), uint64(v)) //nolint:gosec // as in protobuf
}

// decodeKV decodes a key whose value shares memory with b. It skips unknown fields.
func decodeKV(b []byte) (kv sdk.KV, ok bool) {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return kv, false
		}
		b = rest
		switch number := int64(f.Uint); f.Num { //nolint:gosec // as in protobuf
		case fieldKey:
			kv.Key = string(f.Bytes)
		case fieldCreate:
			kv.CreateRevision = number
		case fieldMod:
			kv.ModRevision = number
		case fieldVersion:
			kv.Version = number
		case fieldValue:
			kv.Value = f.Bytes
		case fieldLease:
			kv.Lease = number
		}
	}
	return kv, true
}
