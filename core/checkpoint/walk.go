package checkpoint

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

const (
	readAhead = 256 << 10
	// maxDepth limits the depth of a tree. Valid trees are far shallower, because nearly every
	// branch page has at least two children.
	maxDepth = 64
)

// A walk traverses one tree in key order.
type walk struct {
	r     *Reader
	visit func(key, value []byte, flags uint32) error
	// pagesLeft is how many more pages may be read. If it reaches zero, the tree has a cycle.
	pagesLeft uint64
	prev      []byte
	hasPrev   bool

	window []byte // read-ahead buffer, starting at file offset winOff
	winOff int64
	side   []byte // buffer for pages outside the read-ahead window
}

func (r *Reader) newWalk(visit func(key, value []byte, flags uint32) error) *walk {
	return &walk{r: r, visit: visit, pagesLeft: r.meta.highest}
}

func (w *walk) visitTree(id uint64, depth int) error {
	if depth > maxDepth {
		return fmt.Errorf("%w: the B+tree is more than %d levels deep", ErrCorrupt, maxDepth)
	}
	page, err := w.readPage(id)
	if err != nil {
		return err
	}
	if binary.LittleEndian.Uint16(page[8:]) == leafFlag {
		return w.visitLeaf(page)
	}
	children, err := childPages(page)
	if err != nil {
		return fmt.Errorf("%w (page %d)", err, id)
	}
	for _, c := range children {
		if err := w.visitTree(c, depth+1); err != nil {
			return err
		}
	}
	return nil
}

// childPages copies the child page numbers out of a branch page, whose buffer is about to be
// reused. It ignores the branch keys; the walk checks the order of the leaf keys instead.
func childPages(page []byte) ([]uint64, error) {
	le := binary.LittleEndian
	count := int(le.Uint16(page[10:]))
	if pageHeaderSize+count*elemSize > len(page) || count == 0 {
		return nil, fmt.Errorf("%w: a branch page of %d bytes cannot hold %d children", ErrCorrupt, len(page), count)
	}
	children := make([]uint64, count)
	for i := range children {
		children[i] = le.Uint64(page[pageHeaderSize+i*elemSize+8:])
	}
	return children, nil
}

// visitLeaf visits the pairs of a leaf page.
func (w *walk) visitLeaf(page []byte) error {
	le := binary.LittleEndian
	if len(page) < pageHeaderSize || le.Uint16(page[8:]) != leafFlag {
		return fmt.Errorf("%w: expected a leaf page", ErrCorrupt)
	}
	count := int(le.Uint16(page[10:]))
	if pageHeaderSize+count*elemSize > len(page) {
		return fmt.Errorf("%w: a leaf page of %d bytes cannot hold %d key-value pairs", ErrCorrupt, len(page), count)
	}
	for i := range count {
		at := pageHeaderSize + i*elemSize
		start := uint64(at) + uint64(le.Uint32(page[at+4:]))
		ksize, vsize := uint64(le.Uint32(page[at+8:])), uint64(le.Uint32(page[at+12:]))
		if ksize == 0 || start+ksize+vsize > uint64(len(page)) {
			return fmt.Errorf("%w: a key-value pair extends beyond its page or has no key", ErrCorrupt)
		}
		key, value := page[start:start+ksize:start+ksize], page[start+ksize:start+ksize+vsize:start+ksize+vsize]
		if w.hasPrev && bytes.Compare(key, w.prev) <= 0 {
			return fmt.Errorf("%w: key %x is out of order after key %x", ErrCorrupt, key, w.prev)
		}
		w.prev, w.hasPrev = append(w.prev[:0], key...), true
		if err := w.visit(key, value, le.Uint32(page[at:])); err != nil {
			return err
		}
	}
	return nil
}

// readPage reads a page and its overflow pages. The result is valid until the next call.
func (w *walk) readPage(id uint64) ([]byte, error) {
	size := int64(w.r.meta.pageSize)
	if id < 2 || id >= w.r.meta.highest {
		return nil, fmt.Errorf("%w: reference to page %d, but the file has %d pages", ErrCorrupt, id, w.r.meta.highest)
	}
	off := int64(id) * size
	page, err := w.fetch(off, size)
	if err != nil {
		return nil, err
	}
	le := binary.LittleEndian
	overflow := uint64(le.Uint32(page[12:]))
	switch flags := le.Uint16(page[8:]); {
	case le.Uint64(page) != id:
		return nil, fmt.Errorf("%w: page %d has the ID %d in its header", ErrCorrupt, id, le.Uint64(page))
	case flags != leafFlag && flags != branchFlag:
		return nil, fmt.Errorf("%w: page %d is neither leaf nor branch (flags %#x)", ErrCorrupt, id, flags)
	case id+overflow >= w.r.meta.highest:
		return nil, fmt.Errorf("%w: page %d extends beyond the end of the file", ErrCorrupt, id)
	case w.pagesLeft < overflow+1:
		return nil, fmt.Errorf("%w: the page references form a cycle", ErrCorrupt)
	}
	w.pagesLeft -= overflow + 1
	if overflow == 0 {
		return page, nil
	}
	return w.fetch(off, int64(overflow+1)*size)
}

// fetch returns n bytes at offset off, from the read-ahead window if possible. If the bytes are
// just past the end of the window, the window moves forward.
//
// Bytes elsewhere usually belong to a branch page, so they are read into a separate buffer and the
// window stays in place. If that page turns out to be a leaf, the window moves to it.
func (w *walk) fetch(off, n int64) ([]byte, error) {
	end := w.winOff + int64(len(w.window))
	switch {
	case off >= w.winOff && off+n <= end:
		return w.window[off-w.winOff:][:n], nil
	case n <= readAhead && off >= w.winOff && off <= end+readAhead/4:
		var err error
		w.window, err = w.read(w.window, off, min(readAhead, w.r.dataSize()-off))
		w.winOff = off
		if err != nil {
			w.window = w.window[:0]
			return nil, err
		}
		return w.window[:n], nil
	}
	var err error
	if w.side, err = w.read(w.side, off, n); err != nil {
		return nil, err
	}
	if n == int64(w.r.meta.pageSize) && binary.LittleEndian.Uint16(w.side[8:]) == leafFlag {
		w.window, w.winOff = append(w.window[:0], w.side...), off
	}
	return w.side, nil
}

func (w *walk) read(buf []byte, off, n int64) ([]byte, error) {
	if int64(cap(buf)) < n {
		buf = make([]byte, n)
	}
	buf = buf[:n]
	if got, err := w.r.src.ReadAt(buf, off); int64(got) < n {
		if errors.Is(err, io.EOF) {
			err = fmt.Errorf("%w: truncated at offset %d", ErrCorrupt, off+int64(got))
		}
		return buf, err
	}
	return buf, nil
}
