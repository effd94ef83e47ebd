package dispatch

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/musterhq/muster/internal/base/varint"
)

// Limits of the protocol. A member ends the stream of a client that exceeds them.
const (
	maxUnanswered = 256     // maximum number of unanswered requests per stream
	maxName       = 512     // maximum length of a prefix, an ID or an owner, in bytes
	maxValue      = 2 << 10 // maximum size of a value, in bytes
)

// Kind is the type of a request.
type Kind uint8

// The kinds of requests.
const (
	// Put adds the item Request.ID with the encoded state Request.Value, unless the key items/ID
	// exists.
	Put Kind = iota + 1
	// Ack deletes the item Request.ID and its claim key held/OWNER, if that key's mod revision is
	// Request.Rev.
	Ack
	// Wait asks for an item. It either claims a new item, by writing the key held/OWNER/=ID+ITEM,
	// or registers a waiter, by creating the key for Request.ID with the lease Request.Lease.
	//
	// It has two conditions on the lease marker key that Request.Owner names. The key's create
	// revision must be Request.Rev, and the key must not have been written after revision
	// Request.Seen. The queue must also not be paused.
	Wait
)

// Request is one write to a queue. Its Kind says which fields are used.
type Request struct {
	Kind       Kind
	ID, Owner  string
	Value      []byte
	Rev, Lease int64
	Seen       int64
}

// Result describes an executed request.
type Result struct {
	Rev int64
	// ID and Value are the ID and encoded state of the item that a Wait request claimed. ID is
	// empty if no item was claimed.
	ID    string
	Value []byte
}

// An item's encoded state begins with the format version and the number of attempts.
const (
	unclaimed   = "1 0 "
	claimedOnce = "1 1 "
)

func (r *Request) valid() bool {
	if r.ID == "" || len(r.ID) > maxName || len(r.Owner) > maxName || len(r.Value) > maxValue {
		return false
	}
	if r.Kind == Put {
		return bytes.HasPrefix(r.Value, []byte(unclaimed))
	}
	return (r.Kind == Ack || r.Kind == Wait) && r.Owner != "" && r.Rev > 0
}

type outcome uint8

const (
	executed outcome = iota + 1
	declined         // not executed
	refused          // not executed, and further requests are likely to fail too
	unknown
)

type reply struct {
	seq     uint64
	outcome outcome
	Result
}

func appendRequest(b []byte, seq uint64, r *Request) []byte {
	b = slices.Grow(b, 64+len(r.ID)+len(r.Owner)+len(r.Value))
	b = appendNumbers(b, seq, uint64(r.Kind), uint64(r.Rev), uint64(r.Lease), uint64(r.Seen))
	return appendField(appendField(appendField(b, r.ID), r.Owner), r.Value)
}

// nextRequest decodes the first request in b. The result does not refer to b.
func nextRequest(b []byte) (seq uint64, r Request, rest []byte, ok bool) {
	var n [5]uint64
	var f [3][]byte
	rest, ok = next(b, n[:], f[:])
	r = Request{
		Kind: Kind(n[1]), Rev: int64(n[2]), Lease: int64(n[3]), Seen: int64(n[4]),
		ID: string(f[0]), Owner: string(f[1]), Value: bytes.Clone(f[2]),
	}
	return n[0], r, rest, ok && uint64(r.Kind) == n[1] && r.valid()
}

func appendReply(b []byte, r reply) []byte {
	b = slices.Grow(b, 32+len(r.ID)+len(r.Value))
	b = appendNumbers(b, r.seq, uint64(r.outcome), uint64(r.Rev))
	return appendField(appendField(b, r.ID), r.Value)
}

// nextReply decodes the first reply in b. The result does not refer to b.
func nextReply(b []byte) (r reply, rest []byte, ok bool) {
	var n [3]uint64
	var f [2][]byte
	rest, ok = next(b, n[:], f[:])
	return reply{n[0], outcome(n[1]), Result{int64(n[2]), string(f[0]), bytes.Clone(f[1])}}, rest, ok
}

func appendField[T string | []byte](b []byte, field T) []byte {
	return append(appendNumbers(b, uint64(len(field))), field...)
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

// next decodes one record from b. A record consists of varints followed by length-prefixed byte
// strings. next stores the varints in the "numbers" slice and the strings in the "fields" slice.
func next(b []byte, numbers []uint64, fields [][]byte) (rest []byte, ok bool) {
	r := varint.Reader{Rest: b}
	for i := range numbers {
		numbers[i] = r.Uint()
	}
	for i := range fields {
		fields[i] = r.Bytes(r.Uint())
	}
	return r.Rest, !r.Failed
}
