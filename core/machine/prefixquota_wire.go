package machine

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/base/pbwire"
)

// Commands and checkpoints use the messages PrefixQuota and PrefixQuotas of the gRPC service
// musterpb.Quota. They are encoded by hand here, because these bytes are stored and must not depend
// on the version of the protobuf library.

// Encode returns q as an encoded PrefixQuota message, which is the request body of SetQuota and
// RemoveQuota.
func (q PrefixQuota) Encode() []byte {
	b := pbwire.AppendBytes(nil, 1, []byte(q.Prefix))
	for i, n := range q.numbers() {
		b = pbwire.AppendInt(b, protowire.Number(i+2), *n)
	}
	return b
}

// numbers returns pointers to the integer fields. They are ordered by protobuf field number, from 2
// to 7.
func (q *PrefixQuota) numbers() []*int64 {
	return []*int64{&q.Limit.Bytes, &q.Limit.Keys, &q.Used.Bytes, &q.Used.Keys, &q.base.Bytes, &q.base.Keys}
}

// ParseQuota decodes the message PrefixQuota.
func ParseQuota(b []byte) (q PrefixQuota, err error) {
	numbers := q.numbers()
	for len(b) > 0 {
		var f pbwire.Field
		if f, b, err = pbwire.Next(b); err != nil {
			return PrefixQuota{}, err
		}
		switch i := int(f.Num) - 2; {
		case f.Num == 1 && f.Type == protowire.BytesType:
			q.Prefix = string(f.Bytes)
		case i >= 0 && i < len(numbers) && f.Type == protowire.VarintType:
			*numbers[i] = int64(f.Uint)
		}
	}
	return q, nil
}

// EncodeQuotas returns the message PrefixQuotas, which is the reply to SetQuota and RemoveQuota.
func EncodeQuotas(quotas ...PrefixQuota) (b []byte) {
	for _, q := range quotas {
		b = pbwire.AppendBytes(b, 2, q.Encode())
	}
	return b
}

// ParseQuotas decodes the message PrefixQuotas.
func ParseQuotas(b []byte) (quotas []PrefixQuota, err error) {
	for len(b) > 0 {
		var f pbwire.Field
		if f, b, err = pbwire.Next(b); err != nil {
			return nil, err
		}
		if f.Num != 2 || f.Type != protowire.BytesType {
			continue
		}
		q, err := ParseQuota(f.Bytes)
		if err != nil {
			return nil, err
		}
		quotas = append(quotas, q)
	}
	return quotas, nil
}
