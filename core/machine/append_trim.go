package machine

import (
	"fmt"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/protocol/sequence"
)

// Trimming by count is exact, because the store counts a range in logarithmic time. Trimming by
// size trusts a mark in the tail, which bounds the size of the retained values, until the mark
// allows that the limit is exceeded. It then measures the values, and makes room for an eighth of
// the limit. A value is therefore measured about eight times in its life, and at most once more
// for each deletion by others, such as an expiry.
//
// A refused request cannot update the mark, so a sizeCache saves its retries from measuring. The rest
// of a quota's refusal is bounded by the request, because a request that frees as much as it adds is
// admitted.

// advanceTail changes a.tail to the tail after the request, whose Cut says what to delete.
func (m *Machine) advanceTail(a *appendRun) error {
	t := &a.tail
	n, added := int64(len(a.values)), int64(0)
	for _, v := range a.values {
		added += int64(len(v))
	}
	if max(t.Seq+n, t.Bytes+added) > sequence.MaxNumber {
		return fmt.Errorf("%w: the numbers in the tail are too large", sequence.ErrUnrelated)
	}
	end := a.bound(t.Seq + 1)
	if m.kv.Count(end, a.bound(sequence.MaxNumber+1)) > 0 {
		return fmt.Errorf("%w: %s", sequence.ErrUnrelated, sequence.DescribeOverrun(string(a.prefix), t.Seq))
	}

	t.Cut = max(t.Cut, 1)
	base := sequence.Mark{Seq: 1}
	for _, mark := range t.Marks {
		if mark.Seq <= t.Cut {
			base = mark
		}
	}
	if a.maxCount > 0 || a.maxBytes > 0 {
		if err := m.trim(a, &base, end, added); err != nil {
			return err
		}
	}
	if a.maxBytes > 0 || len(t.Marks) > 0 {
		t.Marks = append(t.Marks[:0], base)
	}
	t.Seq, t.Bytes = t.Seq+n, t.Bytes+added
	return nil
}

// trim advances a.tail.Cut as far as the request's limits require, and updates the mark base. The
// old values end before the key end, and the new ones have a size of added.
func (m *Machine) trim(a *appendRun, base *sequence.Mark, end []byte, added int64) error {
	t := &a.tail
	c := cutter{prefix: a.prefix, old: mvcc.RangeOptions{Key: a.bound(t.Cut), End: end}, cut: t.Cut}
	var excess int64
	if a.maxCount > 0 {
		excess = m.kv.Count(c.old.Key, end) + int64(len(a.values)) - a.maxCount
	}
	state := machineReader{m}

	if excess > 0 {
		if err := c.dropWhile(state, func(int64) bool { return c.dropped < excess }); err != nil {
			return err
		}
	}
	base.Bytes = min(base.Bytes+c.freed, t.Bytes)

	if a.maxBytes > 0 && t.Bytes+added-base.Bytes > a.maxBytes {
		stored, err := m.sizes.measure(m.kv, c.old.Key, end)
		if err != nil {
			return err
		}
		total := stored + added
		if total-c.freed > a.maxBytes {
			byCount := c.dropped
			c.dropped, c.freed = 0, 0
			err := c.dropWhile(state, func(size int64) bool {
				left := total - c.freed
				return c.dropped < byCount || left > a.maxBytes || left-size >= a.maxBytes-a.maxBytes/8
			})
			if err != nil {
				return err
			}
		}
		*base = sequence.Mark{Seq: c.cut, Bytes: t.Bytes - (total - added - c.freed)}
	}
	t.Cut = c.cut
	return nil
}

// A cutter finds the oldest values that trimming deletes.
type cutter struct {
	prefix         []byte
	old            mvcc.RangeOptions // the values that may be deleted
	cut            int64             // the number after the last dropped value
	dropped, freed int64             // the count and size of the dropped values
}

// dropWhile drops values from the oldest on, while more accepts their sizes. It refuses to drop a
// key that is not a value.
func (c *cutter) dropWhile(state keyReader, more func(size int64) bool) error {
	var foreign []byte
	err := state.RangeEach(c.old, func(r mvcc.Record) bool {
		size := int64(len(r.Value()))
		if !more(size) {
			return false
		}
		number, _, ok := sequence.ParseKey(c.prefix, r.Key())
		if !ok {
			foreign = r.Key()
			return false
		}
		c.cut, c.dropped, c.freed = number+1, c.dropped+1, c.freed+size
		return true
	})
	if foreign != nil {
		return fmt.Errorf("%w: trimming would delete %q; move or delete that key", sequence.ErrUnrelated, foreign)
	}
	return err
}
