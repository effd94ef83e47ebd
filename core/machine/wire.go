package machine

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// Requests and replies on the hot path are decoded and encoded field by field, without building
// protobuf messages.

// putRequest is an etcdserverpb.PutRequest; its slices alias the command.
type putRequest struct {
	key, value                       []byte
	lease                            int64
	prevKV, ignoreValue, ignoreLease bool
	origin                           Origin
}

func (p *putRequest) parse(b []byte) error {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return err
		}
		b = rest
		switch {
		case f.Type == protowire.BytesType && f.Num == 1:
			p.key = f.Bytes
		case f.Type == protowire.BytesType && f.Num == 2:
			p.value = f.Bytes
		case f.Type != protowire.VarintType:
		case f.Num == 3:
			p.lease = int64(f.Uint)
		case f.Num == 4:
			p.prevKV = f.Uint != 0
		case f.Num == 5:
			p.ignoreValue = f.Uint != 0
		case f.Num == 6:
			p.ignoreLease = f.Uint != 0
		case f.Num == pbwire.RequestOrigin:
			p.origin = Origin(f.Uint)
		}
	}
	return nil
}

// deleteRequest is an etcdserverpb.DeleteRangeRequest.
type deleteRequest struct {
	key, end []byte
	prevKV   bool
	origin   Origin
}

func (d *deleteRequest) parse(b []byte) error {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return err
		}
		b = rest
		switch {
		case f.Type == protowire.BytesType && f.Num == 1:
			d.key = f.Bytes
		case f.Type == protowire.BytesType && f.Num == 2:
			d.end = f.Bytes
		case f.Type == protowire.VarintType && f.Num == 3:
			d.prevKV = f.Uint != 0
		case f.Type == protowire.VarintType && f.Num == pbwire.RequestOrigin:
			d.origin = Origin(f.Uint)
		}
	}
	return nil
}

// parseInts decodes a small message whose fields are varints. It stores field 1 in to[0], field 2
// in to[1], and so on.
func parseInts(b []byte, to ...*int64) error {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return err
		}
		b = rest
		if f.Type == protowire.VarintType && int(f.Num) <= len(to) {
			*to[f.Num-1] = int64(f.Uint)
		}
	}
	return nil
}

// appendRevision appends the header of a response nested in a txn response. As in etcd, it holds
// only the revision.
func appendRevision(b []byte, rev int64) []byte {
	b, at := pbwire.BeginMessage(b, 1)
	return pbwire.EndMessage(pbwire.AppendInt(b, 3, rev), at)
}

// AppendRangeBody appends an etcdserverpb.RangeResponse without its header. If keysOnly is set, it
// omits the values. It still includes the leases, because clients use them to tell whether a lock
// is held.
func AppendRangeBody(b []byte, res mvcc.RangeResult, keysOnly bool) []byte {
	for _, r := range res.KVs {
		if keysOnly {
			r = r.WithoutValue()
		}
		b = pbwire.AppendBytes(b, 2, r)
	}
	b = pbwire.AppendBool(b, 3, res.More)
	return pbwire.AppendInt(b, 4, res.Count)
}
