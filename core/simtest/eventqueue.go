package simtest

import "time"

// An eventQueue holds future events in time order; events with equal times run in the order in
// which they were scheduled. It is a 4-ary heap, which is half as deep as a binary heap and, unlike
// container/heap, does not box each event.
//
// Timeouts are far in the future and arrive in order. They would make up most of the heap, so they
// are kept in a separate FIFO queue.
type eventQueue struct {
	heap     []simEvent
	timeouts []simEvent
	seq      uint64
}

type simEvent struct {
	at  time.Duration
	seq uint64
	do  func()
}

func (e *simEvent) before(o *simEvent) bool {
	return e.at < o.at || e.at == o.at && e.seq < o.seq
}

func (a *eventQueue) add(at time.Duration, do func()) {
	a.seq++
	e := simEvent{at: at, seq: a.seq, do: do}
	h := append(a.heap, e)
	i := len(h) - 1
	for i > 0 {
		up := (i - 1) / 4
		if !e.before(&h[up]) {
			break
		}
		h[i] = h[up]
		i = up
	}
	h[i] = e
	a.heap = h
}

// addTimeout is like add, but the event's time must not be earlier than that of any event
// previously passed to addTimeout.
func (a *eventQueue) addTimeout(at time.Duration, do func()) {
	a.seq++
	a.timeouts = append(a.timeouts, simEvent{at: at, seq: a.seq, do: do})
}

// next removes and returns the first event, unless it is due after the given time.
func (a *eventQueue) next(end time.Duration) (first simEvent, ok bool) {
	if len(a.timeouts) > 0 && (len(a.heap) == 0 || a.timeouts[0].before(&a.heap[0])) {
		if first = a.timeouts[0]; first.at > end {
			return simEvent{}, false
		}
		a.timeouts[0] = simEvent{}
		a.timeouts = a.timeouts[1:]
		return first, true
	}
	if len(a.heap) == 0 || a.heap[0].at > end {
		return simEvent{}, false
	}
	first = a.heap[0]
	last := len(a.heap) - 1
	e := a.heap[last]
	a.heap[last] = simEvent{}
	h := a.heap[:last]
	a.heap = h
	if last == 0 {
		return first, true
	}
	i := 0
	for {
		least := 4*i + 1
		if least >= len(h) {
			break
		}
		for c := least + 1; c < min(4*i+5, len(h)); c++ {
			if h[c].before(&h[least]) {
				least = c
			}
		}
		if !h[least].before(&e) {
			break
		}
		h[i] = h[least]
		i = least
	}
	h[i] = e
	return first, true
}
