package watch

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/core/mvcc"
)

// Encoded is one event in the wire format of a WatchResponse. It is shared by all responses that
// hold it, so Wire must not be modified.
//
// The bytes are copied from the store. If they aliased the store's memory, an idle reader would
// keep a whole chunk of history alive, and the stream's budget would not bound memory use.
type Encoded struct {
	Rev  int64
	Wire []byte // field 11 (events) of etcdserverpb.WatchResponse: tag, length, mvccpb.Event

	self     [1]*Encoded
	watchers int // number of watchers that share the event; fixed once queued
}

// Tags of WatchResponse.events and of mvccpb.Event's fields.
const (
	tagEvents = 11<<3 | 2
	tagType   = 1<<3 | 0
	tagKV     = 2<<3 | 2
	tagPrevKV = 3<<3 | 2

	typeDelete = 1
)

// asSlice returns a one-element slice that holds e, without allocating. The slice's capacity is
// one, so appending to it makes a copy.
func (e *Encoded) asSlice() []*Encoded { return e.self[:] }

// Shared returns how many bytes of Wire are charged to other watchers. The event's size is divided
// equally among all watchers that receive it.
func (e *Encoded) Shared() int { return len(e.Wire) - len(e.Wire)/max(1, e.watchers) }

// eventOverhead is the memory charged for each queued event in addition to its encoded bytes. It
// covers the Encoded struct, the pointer to it and part of a queue entry.
const eventOverhead = 128

// cost returns the event's charge against a stream's budget. It is an upper bound, because other
// streams may share the bytes.
func (e *Encoded) cost() int { return len(e.Wire) + eventOverhead }

// An encoder lazily encodes an event with and without its previous value.
type encoder struct {
	ev          *mvcc.Event
	plain, full *Encoded
}

func (c *encoder) form(prevKV bool) *Encoded {
	if prevKV && c.ev.Prev != nil {
		if c.full == nil {
			c.full = encode(c.ev, c.ev.Prev)
		}
		return c.full
	}
	if c.plain == nil {
		c.plain = encode(c.ev, nil)
	}
	return c.plain
}

func encode(ev *mvcc.Event, prev mvcc.Record) *Encoded {
	size := 1 + protowire.SizeBytes(len(ev.KV))
	if ev.Delete {
		size += 2
	}
	if prev != nil {
		size += 1 + protowire.SizeBytes(len(prev))
	}
	b := make([]byte, 0, 1+protowire.SizeBytes(size))
	b = protowire.AppendVarint(append(b, tagEvents), uint64(size))
	if ev.Delete {
		b = append(b, tagType, typeDelete)
	}
	b = protowire.AppendBytes(append(b, tagKV), ev.KV)
	if prev != nil {
		b = protowire.AppendBytes(append(b, tagPrevKV), prev)
	}
	e := &Encoded{Rev: ev.Rev, Wire: b}
	e.self[0] = e
	return e
}

// firstRevision returns the number and the total cost of the events in evs that belong to the first
// revision.
func firstRevision(evs []*Encoded) (n, cost int) {
	for n < len(evs) && evs[n].Rev == evs[0].Rev {
		cost += evs[n].cost()
		n++
	}
	return n, cost
}
