// Package wire defines the messages of the gRPC service musterpb.Backup, which members serve and
// package source calls. The messages are protobuf, encoded by hand and carried as the unknown
// fields of an emptypb.Empty:
//
//	service Backup {
//	  rpc Log(Request) returns (stream Response);
//	  rpc Base(Request) returns (stream Response);
//	}
//	message Request { uint64 index = 1; bytes digest = 2; }
//	message Response {
//	  uint64 refusal = 1; uint64 applied = 2; int64 revision = 3; int64 max_time = 4;
//	  uint64 lineage = 5; uint64 history = 6; bool has_leader = 7; int64 size = 8; bytes data = 9;
//	  bytes check = 10;
//	}
//
// The data fields of a stream's responses form one sequence of bytes, so that the size of a message
// does not depend on the size of an entry. For Base, the sequence is a snapshot. For Log, it is a
// list of entries; see [AppendEntryHeader]. A response with a refusal is the last of its stream.
package wire

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// The names of the service and its methods.
const (
	Service = "musterpb.Backup"
	Log     = "Log"
	Base    = "Base"
)

// A Refusal says why a member cannot continue from an anchor.
type Refusal uint64

// The reasons for a refusal. Zero means none.
const (
	Behind   Refusal = iota + 1 // the member has not applied the entry yet
	Released                    // the member's log starts after the entry
	Diverged                    // the member has another entry at that index
)

// EncodeRequest returns the request that names an anchor.
func EncodeRequest(a archive.Anchor) []byte {
	return pbwire.AppendBytes(pbwire.AppendInt(nil, 1, a.Index), 2, a.Digest[:])
}

// DecodeRequest returns the anchor that a request names.
func DecodeRequest(b []byte) (a archive.Anchor, err error) {
	for len(b) > 0 {
		var f pbwire.Field
		if f, b, err = pbwire.Next(b); err != nil {
			return archive.Anchor{}, err
		}
		switch f.Num {
		case 1:
			a.Index = f.Uint
		case 2:
			if len(f.Bytes) != len(a.Digest) {
				return archive.Anchor{}, fmt.Errorf("%w: the digest has %d bytes instead of %d", pbwire.ErrMalformed, len(f.Bytes), len(a.Digest))
			}
			a.Digest = archive.Digest(f.Bytes)
		}
	}
	return a, nil
}

// A Response describes one view of the member, and carries a part of the stream's data.
type Response struct {
	Refusal           Refusal
	Applied           uint64
	Revision, MaxTime int64
	History           historyid.ID
	HasLeader         bool
	Size              int64 // of the whole snapshot, including its digest; only for Base
	Data              []byte
	Check             []byte // the hash of the view, as the body of a HashCheck command
}

// Encode returns the encoding of r, which shares no memory with r.
func (r *Response) Encode() []byte {
	const fields = 10 * (1 + binary.MaxVarintLen64)
	b := make([]byte, 0, fields+len(r.Data)+len(r.Check))
	b = pbwire.AppendInt(b, 1, uint64(r.Refusal))
	b = pbwire.AppendInt(b, 2, r.Applied)
	b = pbwire.AppendInt(b, 3, r.Revision)
	b = pbwire.AppendInt(b, 4, r.MaxTime)
	b = pbwire.AppendInt(b, 5, r.History.Lineage)
	b = pbwire.AppendInt(b, 6, r.History.History)
	b = pbwire.AppendBool(b, 7, r.HasLeader)
	b = pbwire.AppendInt(b, 8, r.Size)
	if len(r.Data) > 0 {
		b = pbwire.AppendBytes(b, 9, r.Data)
	}
	if len(r.Check) > 0 {
		b = pbwire.AppendBytes(b, 10, r.Check)
	}
	return b
}

// DecodeResponse decodes a response. Its data and check alias b.
func DecodeResponse(b []byte) (r Response, err error) {
	for len(b) > 0 {
		var f pbwire.Field
		if f, b, err = pbwire.Next(b); err != nil {
			return Response{}, err
		}
		switch f.Num {
		case 1:
			r.Refusal = Refusal(f.Uint)
		case 2:
			r.Applied = f.Uint
		case 3:
			r.Revision = int64(f.Uint)
		case 4:
			r.MaxTime = int64(f.Uint)
		case 5:
			r.History.Lineage = f.Uint
		case 6:
			r.History.History = f.Uint
		case 7:
			r.HasLeader = f.Uint != 0
		case 8:
			r.Size = int64(f.Uint)
		case 9:
			r.Data = f.Bytes
		case 10:
			r.Check = f.Bytes
		}
	}
	return r, nil
}

// MaxEntryHeader is the most that AppendEntryHeader appends.
const MaxEntryHeader = 4 * binary.MaxVarintLen64

// AppendEntryHeader appends what precedes the data of an entry in a Log stream: its index, term,
// type and size, each as a uvarint.
func AppendEntryHeader(b []byte, index, term uint64, typ uint8, size int64) []byte {
	for _, v := range [...]uint64{index, term, uint64(typ), uint64(size)} {
		b = binary.AppendUvarint(b, v)
	}
	return b
}

// CutEntry decodes the entry at the start of b, and returns it and its length in b. The length is 0
// if b does not hold the whole entry yet. The entry's data aliases b.
func CutEntry(b []byte) (e archive.Entry, n int, err error) {
	var v [4]uint64
	for i := range v {
		var k int
		if v[i], k = binary.Uvarint(b[n:]); k == 0 {
			return e, 0, nil
		} else if k < 0 {
			return e, 0, fmt.Errorf("%w: a number in an entry's header overflows", pbwire.ErrMalformed)
		}
		n += k
	}
	if v[2] > math.MaxUint8 || v[3] > math.MaxUint32 {
		return e, 0, fmt.Errorf("%w: an entry has type %d and size %d", pbwire.ErrMalformed, v[2], v[3])
	}
	if v[3] > uint64(len(b)-n) {
		return e, 0, nil
	}
	e = archive.Entry{Index: v[0], Term: v[1], Type: uint8(v[2])}
	end := n + int(v[3])
	if end > n {
		e.Data = b[n:end:end]
	}
	return e, end, nil
}
