package v3rpc

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// identity encodes response headers. The IDs never change, so they are encoded once.
type identity struct {
	clusterID, memberID uint64
	prefix              []byte
}

func newIdentity(clusterID, memberID uint64) identity {
	b := pbwire.AppendInt(nil, 1, clusterID)
	return identity{clusterID: clusterID, memberID: memberID, prefix: pbwire.AppendInt(b, 2, memberID)}
}

// maxHeader bounds the bytes that appendHeader adds: a tag and a length, then two IDs, the revision
// and the term at up to eleven bytes each.
const maxHeader = 2 + 4*11

// appendHeader writes a ResponseHeader as field 1 of the reply.
func (id *identity) appendHeader(b []byte, rev int64, term uint64) []byte {
	n := len(id.prefix)
	if rev != 0 {
		n += 1 + protowire.SizeVarint(uint64(rev))
	}
	if term != 0 {
		n += 1 + protowire.SizeVarint(term)
	}
	b = append(b, 1<<3|byte(protowire.BytesType), byte(n))
	b = append(b, id.prefix...)
	b = pbwire.AppendInt(b, 3, rev)
	return pbwire.AppendInt(b, 4, term)
}

// header returns the response header as a protobuf message, for replies that use generated code.
func (id *identity) header(rev int64, term uint64) *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: id.clusterID, MemberId: id.memberID, Revision: rev, RaftTerm: term}
}

// encoded is an encoded reply. A short reply is stored inline, so the reply to a put needs only one
// allocation.
type encoded struct {
	bufs   mem.BufferSlice
	first  [1]mem.Buffer
	inline [inlineReply]byte
}

// inlineReply is the size of the inline buffer, which fits a header and a few small fields.
const inlineReply = 72

func (e *encoded) marshalWire() (mem.BufferSlice, error) { return e.bufs, nil } //nolint:unparam // implements wireReply

// setBytes sets the whole reply to b, which may alias e.inline.
func (e *encoded) setBytes(b []byte) *encoded {
	e.first[0] = mem.SliceBuffer(b)
	e.bufs = e.first[:]
	return e
}

// byReference is the minimum size at which stored bytes are passed to the transport without being
// copied. It applies both to a single record and to a whole reply of large records. Smaller data is
// copied for two reasons. The bookkeeping would cost more than the copy, and a reference to a few
// bytes would let a slow client keep a whole 1 MiB storage chunk in memory.
const byReference = 64 << 10

// splice builds a reply from a header and a body that the state machine has encoded.
func (id *identity) splice(rev int64, term uint64, body []byte) *encoded {
	e := new(encoded)
	if len(body) >= byReference {
		e.bufs = mem.BufferSlice{mem.SliceBuffer(id.appendHeader(e.inline[:0], rev, term)), mem.SliceBuffer(body)}
		return e
	}
	b := e.inline[:0]
	if maxHeader+len(body) > len(e.inline) {
		b = make([]byte, 0, maxHeader+len(body))
	}
	return e.setBytes(append(id.appendHeader(b, rev, term), body...))
}

// rangeReply encodes a RangeResponse from stored records.
func (id *identity) rangeReply(rev int64, term uint64, kvs []mvcc.Record, more bool, count int64, keysOnly bool) *encoded {
	size := maxHeader + 2 + 11 + recordsSize(kvs, keysOnly)
	e := new(encoded)
	if mem.IsBelowBufferPoolingThreshold(size) {
		return e.setBytes(id.smallRange(e.inline[:0], size, rev, term, kvs, more, count, keysOnly))
	}
	if !keysOnly && areLarge(size, len(kvs)) {
		e.bufs = references(id.appendHeader(e.inline[:0], rev, term), kvs, pbwire.AppendInt(pbwire.AppendBool(nil, 3, more), 4, count))
		return e
	}
	w := newChunks(size)
	w.b = id.appendHeader(w.b, rev, term)
	for _, r := range kvs {
		if keysOnly {
			r = r.WithoutValue()
		}
		w.record(2, r)
	}
	// Make room for the last two fields. There is no current buffer if the last record was added by
	// reference.
	w.ensure(2 + 11)
	w.b = pbwire.AppendBool(w.b, 3, more)
	w.b = pbwire.AppendInt(w.b, 4, count)
	return w.finish(e)
}

// recordsSize returns an upper bound on the encoded size of kvs in a reply.
func recordsSize(kvs []mvcc.Record, keysOnly bool) (size int) {
	const numbers = 6 + 4*11 // the key's tag and length, two revisions, version and lease
	for _, r := range kvs {
		n := len(r)
		if keysOnly {
			n = min(n, len(r.Key())+numbers)
		}
		size += 1 + protowire.SizeBytes(n)
	}
	return size
}

// areLarge reports whether a reply of the given size in bytes, with n records, should be sent
// without copying. This matters for a page of Kubernetes objects. Such a page has tens of
// megabytes, and the client may read it slowly.
func areLarge(size, n int) bool { return size >= byReference && size/n >= 1<<10 }

// references builds a message that refers to the stored records instead of copying them.
func references(before []byte, kvs []mvcc.Record, after []byte) mem.BufferSlice {
	heads := make([]byte, 0, len(kvs)*(1+5)) // tag and length of each record
	bufs := append(make(mem.BufferSlice, 0, 2*len(kvs)+2), mem.SliceBuffer(before))
	for _, r := range kvs {
		at := len(heads)
		heads = protowire.AppendVarint(append(heads, 2<<3|byte(protowire.BytesType)), uint64(len(r)))
		bufs = append(bufs, mem.SliceBuffer(heads[at:]), mem.SliceBuffer(r))
	}
	return append(bufs, mem.SliceBuffer(after))
}

// smallRange encodes a reply that is too small for a pooled buffer.
func (id *identity) smallRange(b []byte, size int, rev int64, term uint64, kvs []mvcc.Record, more bool, count int64, keysOnly bool) []byte {
	if size > cap(b) {
		b = make([]byte, 0, size)
	}
	return machine.AppendRangeBody(id.appendHeader(b, rev, term), mvcc.RangeResult{KVs: kvs, More: more, Count: count}, keysOnly)
}

// chunkSize is the size of the largest buffer that gRPC's pool keeps. A larger reply uses several
// buffers, which the transport frees as it writes them.
const chunkSize = 1 << 20

// smallChunk is the buffer size that is used if a buffer of chunkSize would be mostly empty.
const smallChunk = 32 << 10

// chunks collects a reply in pooled buffers.
type chunks struct {
	b    []byte // the current buffer's contents
	buf  *[]byte
	done mem.BufferSlice
	left int // upper bound on the bytes still to be written
}

func newChunks(size int) *chunks {
	w := &chunks{left: size}
	w.open(0)
	return w
}

// open starts a buffer with a capacity of at least n bytes.
func (w *chunks) open(n int) {
	size := min(w.left, chunkSize)
	if size <= chunkSize/2 {
		size = min(size, smallChunk)
	}
	size = max(size, n)
	w.left -= size
	w.buf = mem.DefaultBufferPool().Get(size)
	w.b = (*w.buf)[:0]
}

// flush appends the current buffer to w.done.
func (w *chunks) flush() {
	if len(w.b) > 0 {
		*w.buf = w.b
		w.done = append(w.done, mem.NewBuffer(w.buf, mem.DefaultBufferPool()))
	} else if w.buf != nil {
		mem.DefaultBufferPool().Put(w.buf)
	}
	w.buf, w.b = nil, nil
}

// record adds one stored record as field num.
func (w *chunks) record(num protowire.Number, r mvcc.Record) {
	if len(r) >= byReference {
		w.ensure(1 + 10)
		w.b = protowire.AppendVarint(append(w.b, byte(num)<<3|byte(protowire.BytesType)), uint64(len(r)))
		w.flush()
		w.done = append(w.done, mem.SliceBuffer(r))
		w.left -= len(r)
		return
	}
	w.ensure(1 + 10 + len(r))
	w.b = pbwire.AppendBytes(w.b, num, r)
}

// ensure starts a new buffer if the current one cannot take n more bytes. Buffers are never
// reallocated, so that they can return to the pool.
func (w *chunks) ensure(n int) {
	if cap(w.b)-len(w.b) >= n {
		return
	}
	w.flush()
	w.open(n)
}

func (w *chunks) finish(e *encoded) *encoded {
	w.flush()
	e.bufs = w.done
	return e
}
