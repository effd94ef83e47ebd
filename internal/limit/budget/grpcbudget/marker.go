package grpcbudget

import (
	"sync/atomic"

	"google.golang.org/grpc/mem"
)

// marker is an empty buffer at the end of a message. The transport frees it when it has written or
// discarded the message.
type marker struct {
	mem.SliceBuffer
	refs  atomic.Int32
	freed func()
}

func newMarker(freed func()) *marker {
	m := &marker{freed: freed}
	m.refs.Store(1)
	return m
}

func (m *marker) Ref() { m.refs.Add(1) }

func (m *marker) Free() {
	if m.refs.Add(-1) == 0 {
		m.freed()
	}
}

// withSteps inserts a marker into the message about every progressStep bytes. Each marker calls the
// progress function when the transport frees it.
func withSteps(message mem.BufferSlice, size int, progress func()) mem.BufferSlice {
	if size <= progressStep {
		return message
	}
	steps := make([]marker, 0, size/progressStep)
	out := make(mem.BufferSlice, 0, len(message)+2*cap(steps)+1)
	since := 0
	add := func(b mem.Buffer) {
		out = append(out, b)
		if since += b.Len(); since >= progressStep {
			since, steps = 0, steps[:len(steps)+1]
			m := &steps[len(steps)-1]
			m.freed = progress
			m.refs.Store(1)
			out = append(out, m)
		}
	}
	for _, b := range message {
		n := b.Len()
		if n <= progressStep {
			add(b)
			continue
		}
		for at := 0; at < n; at += progressStep {
			add(b.Slice(at, min(at+progressStep, n)))
		}
		b.Free()
	}
	return out
}
