package catalog

import (
	"iter"
	"slices"
)

// An ordered is a persistent (copy-on-write) sorted set. Unlike a trie, it needs no string keys,
// and a small one takes little more memory than a slice. To take a snapshot, copy the struct.
//
// Its methods locate an element through a function that compares an element with the wanted one.
type ordered[T any] struct {
	owner *edit // may modify chunks in place
	// chunks holds the elements in order. Each has from 1 to maxRun elements.
	chunks []chunk[T]
}

type chunk[T any] struct {
	owner *edit // may modify elements in place
	elems []T
}

// find returns the position at which an element is or belongs. o must not be empty.
func (o *ordered[T]) find(compare func(T) int) (c, i int, found bool) {
	for end := len(o.chunks) - 1; c < end; {
		if mid := (c + end) / 2; compare(o.chunks[mid].elems[len(o.chunks[mid].elems)-1]) < 0 {
			c = mid + 1
		} else {
			end = mid
		}
	}
	elems := o.chunks[c].elems
	for end := len(elems); i < end; {
		switch mid := (i + end) / 2; order(compare(elems[mid])) {
		case 0:
			return c, mid, true
		case -1:
			i = mid + 1
		default:
			end = mid
		}
	}
	return c, i, false
}

func order(n int) int { return max(-1, min(n, 1)) }

func (o *ordered[T]) get(compare func(T) int) (v T, ok bool) {
	if len(o.chunks) > 0 {
		if c, i, found := o.find(compare); found {
			return o.chunks[c].elems[i], true
		}
	}
	return v, false
}

// mutable returns the chunk with index c, after copying whatever e may not modify in place.
func (o *ordered[T]) mutable(e *edit, c int) *chunk[T] {
	if o.owner != e {
		o.owner, o.chunks = e, slices.Clone(o.chunks)
	}
	if o.chunks[c].owner != e {
		o.chunks[c] = chunk[T]{e, slices.Clone(o.chunks[c].elems)}
	}
	return &o.chunks[c]
}

func (o *ordered[T]) set(e *edit, v T, compare func(T) int) {
	if len(o.chunks) == 0 {
		o.owner, o.chunks = e, []chunk[T]{{e, []T{v}}}
		return
	}
	c, i, found := o.find(compare)
	ch := o.mutable(e, c)
	if found {
		ch.elems[i] = v
		return
	}
	if ch.elems = slices.Insert(ch.elems, i, v); len(ch.elems) > maxRun {
		upper := chunk[T]{e, slices.Clone(ch.elems[maxRun/2:])}
		ch.elems = slices.Clone(ch.elems[:maxRun/2])
		o.chunks = slices.Insert(o.chunks, c+1, upper)
	}
}

func (o *ordered[T]) remove(e *edit, compare func(T) int) {
	if len(o.chunks) == 0 {
		return
	}
	if c, i, found := o.find(compare); found {
		ch := o.mutable(e, c)
		if ch.elems = slices.Delete(ch.elems, i, i+1); len(ch.elems) == 0 {
			o.chunks = slices.Delete(o.chunks, c, c+1)
		}
	}
}

// all iterates over the elements in order.
func (o *ordered[T]) all() iter.Seq[T] {
	return func(yield func(T) bool) {
		for _, c := range o.chunks {
			for _, v := range c.elems {
				if !yield(v) {
					return
				}
			}
		}
	}
}
