package cachefile

import (
	"bytes"
	"cmp"
	"container/heap"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/musterhq/muster/sdk"
)

var errBadChange = unusable("a change in its journal can't be read")

// Each calls fn for every key in order, as if the given changes had been appended first. The changes
// must be sorted by key. Each verifies the files again, so it may fail after it has called fn, with
// [ErrUnusable] or [ErrChanged]. It stops at the first error from fn.
func (c *Copy) Each(changes []sdk.Event, fn func(sdk.KV) error) error {
	return c.Scan(changes, func(kv sdk.KV) error {
		kv.Value = bytes.Clone(kv.Value)
		return fn(kv)
	})
}

// Scan is like Each, but a value is valid only during the call. It makes little garbage, which
// matters beside a large heap: the collector cannot keep up with a pass that copies every value.
func (c *Copy) Scan(changes []sdk.Event, fn func(sdk.KV) error) error {
	// overlay is called for each stored key, in order.
	overlay := func(kv sdk.KV) error {
		for len(changes) > 0 && changes[0].KV.Key <= kv.Key {
			ev := changes[0]
			changes = changes[1:]
			if err := emit(ev, fn); err != nil || ev.KV.Key == kv.Key {
				return err
			}
		}
		return fn(kv)
	}
	err := c.merge(overlay)
	for ; err == nil && len(changes) > 0; changes = changes[1:] {
		err = emit(changes[0], fn)
	}
	return err
}

func emit(ev sdk.Event, fn func(sdk.KV) error) error {
	if ev.Type == sdk.Delete {
		return nil
	}
	return fn(ev.KV)
}

// merge calls fn for every key of the base and the journal.
func (c *Copy) merge(fn func(sdk.KV) error) error {
	b, err := openBase(c.path)
	if errors.Is(err, fs.ErrNotExist) {
		return ErrChanged
	}
	if err != nil {
		return err
	}
	defer b.file.Close()
	var m merger
	if c.journal.Size() > 0 {
		if m.file, err = os.Open(c.journal.path); errors.Is(err, fs.ErrNotExist) {
			return ErrChanged
		} else if err != nil {
			return err
		}
		defer m.file.Close()
		if err := m.load(c); err != nil {
			return err
		}
	}
	var last string
	for n := range b.head.Keys {
		kv, err := b.next()
		if err != nil {
			return err
		}
		if n > 0 && kv.Key <= last {
			return unusable("its keys are not sorted")
		}
		last = kv.Key
		if err := m.emitThrough(kv, fn); err != nil {
			return err
		}
	}
	for len(m.runs) > 0 {
		if err := m.emitFirst(fn); err != nil {
			return err
		}
	}
	switch sum, skipped, err := b.verify(); {
	case err != nil:
		return err
	case sum != c.sum:
		return ErrChanged
	case skipped > 0:
		return unusable("the file has more than the expected %d keys", b.head.Keys)
	}
	return nil
}

// A run is a position in the sorted changes of one journal record.
type run struct {
	key []byte // of the current change
	// The current change's body lies between the offsets body and next. The record ends at end.
	body, next, end int64
}

// A merger yields the latest change of each key in a journal, in key order.
type merger struct {
	file *os.File
	runs runHeap
	buf  []byte
	body []byte // of the change being emitted
}

// load verifies the journal and positions a run at the first change of each record.
func (m *merger) load(c *Copy) error {
	j, err := OpenJournal(c.journal.path, c.sum, func(record []byte, offset int64) error {
		// A record beyond the known size is left from an Append that failed.
		if len(record) <= batchHead || offset >= c.journal.Size() {
			return nil
		}
		r := &run{next: offset + batchHead, end: offset + int64(len(record))}
		m.runs = append(m.runs, r)
		return m.advance(r)
	})
	if err == nil && j.Size() < c.journal.Size() {
		return ErrChanged
	}
	heap.Init(&m.runs)
	return err
}

func (m *merger) read(from, to int64) ([]byte, error) {
	m.buf = slices.Grow(m.buf[:0], int(to-from))[:to-from]
	_, err := m.file.ReadAt(m.buf, from)
	if errors.Is(err, io.EOF) {
		err = ErrChanged
	}
	return m.buf, err
}

// advance moves r to its next change, which must exist.
func (m *merger) advance(r *run) error {
	const usual = 256 // one read is enough for most keys
	b, err := m.read(r.next, min(r.end, r.next+usual))
	if err != nil {
		return err
	}
	keyLen, n1 := binary.Uvarint(b)
	bodyLen, n2 := binary.Uvarint(b[max(n1, 0):])
	if n1 <= 0 || n2 <= 0 || keyLen > maxSize || bodyLen > maxSize {
		return errBadChange
	}
	first := r.body == 0
	start := r.next + int64(n1+n2)
	r.body = start + int64(keyLen)
	if r.next = r.body + int64(bodyLen); r.next > r.end {
		return errBadChange
	}
	if b = b[n1+n2:]; uint64(len(b)) < keyLen {
		if b, err = m.read(start, r.body); err != nil {
			return err
		}
	}
	if !first && bytes.Compare(b[:keyLen], r.key) <= 0 {
		return errBadChange
	}
	r.key = append(r.key[:0], b[:keyLen]...)
	return nil
}

// emitThrough calls fn for the changed keys before kv, and then for kv unless it has changed too.
func (m *merger) emitThrough(kv sdk.KV, fn func(sdk.KV) error) error {
	for len(m.runs) > 0 && string(m.runs[0].key) <= kv.Key {
		same := string(m.runs[0].key) == kv.Key
		if err := m.emitFirst(fn); err != nil || same {
			return err
		}
	}
	return fn(kv)
}

// emitFirst consumes all changes of the lowest key, and calls fn unless the latest is a deletion.
func (m *merger) emitFirst(fn func(sdk.KV) error) error {
	latest := m.runs[0]
	ev := sdk.Event{Type: sdk.Delete}
	if latest.next > latest.body {
		body, err := m.read(latest.body, latest.next)
		if err != nil {
			return err
		}
		m.body, m.buf = body, m.body
		kv, ok := decodeKV(body[1:])
		if !ok {
			return errBadChange
		}
		ev = sdk.Event{Type: sdk.Put, KV: kv}
	}
	ev.KV.Key = string(latest.key)
	for len(m.runs) > 0 && string(m.runs[0].key) == ev.KV.Key {
		if r := m.runs[0]; r.next == r.end {
			heap.Pop(&m.runs)
		} else if err := m.advance(r); err != nil {
			return err
		} else {
			heap.Fix(&m.runs, 0)
		}
	}
	return emit(ev, fn)
}

// runHeap orders runs by key, and the latest record first.
type runHeap []*run

func (h runHeap) Len() int      { return len(h) }
func (h runHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *runHeap) Push(r any)   { *h = append(*h, r.(*run)) }

func (h runHeap) Less(i, j int) bool {
	return cmp.Or(bytes.Compare(h[i].key, h[j].key), cmp.Compare(h[j].end, h[i].end)) < 0
}

func (h *runHeap) Pop() any {
	r := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return r
}
