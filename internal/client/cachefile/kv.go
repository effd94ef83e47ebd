package cachefile

import (
	"google.golang.org/protobuf/encoding/protowire"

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
		field, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return kv, false
		}
		b = b[n:]
		var data []byte
		var v uint64
		switch kind {
		case protowire.BytesType:
			data, n = protowire.ConsumeBytes(b)
		case protowire.VarintType:
			v, n = protowire.ConsumeVarint(b)
		default:
			n = protowire.ConsumeFieldValue(field, kind, b)
		}
		if n < 0 {
			return kv, false
		}
		b = b[n:]
		switch number := int64(v); field { //nolint:gosec // as in protobuf
		case fieldKey:
			kv.Key = string(data)
		case fieldCreate:
			kv.CreateRevision = number
		case fieldMod:
			kv.ModRevision = number
		case fieldVersion:
			kv.Version = number
		case fieldValue:
			kv.Value = data
		case fieldLease:
			kv.Lease = number
		}
	}
	return kv, true
}
