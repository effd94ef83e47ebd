package node

import "time"

// Sizes of the window that limits concurrent commands, in slots; see the shares type.
const (
	// openWindow is the minimum size while only one account (a user or client address) is active. A
	// smaller window would reduce throughput.
	openWindow = 1024
	// minWindow is the minimum size while accounts compete.
	minWindow = 64
	maxWindow = 4096
)

const (
	// windowSlack is how much latency a larger window may add to a command.
	windowSlack = 4 * time.Millisecond
	// contentionMemory is how long the window keeps the lower minimum size, minWindow, after two
	// accounts last had commands pending at the same time.
	contentionMemory = 30 * time.Second
)

// A window limits the commands that are being replicated to a number of slots. It grows from its
// minimum size as long as latency does not rise, that is, while commands wait for the disk or the
// network rather than for each other.
type window struct {
	size, least int
	base        time.Duration // command latency at the minimum size
	contended   time.Time     // when accounts last competed

	// The fields slots and total sum up the slots and latencies of the commands observed in the
	// current round. A round ends when those slots add up to the window's size.
	slots int
	total time.Duration
}

func newWindow(least int) window { return window{size: least, least: least} }

// contend records that two accounts have commands pending.
func (w *window) contend() {
	if w.least != minWindow {
		*w = newWindow(minWindow)
	}
	w.contended = time.Now()
}

// observe records the latency of a queued command, and resizes the window after each round.
func (w *window) observe(took time.Duration, slots int, alone bool) {
	w.slots += slots
	w.total += took * time.Duration(slots)
	if w.slots < w.size {
		return
	}
	if !alone {
		w.contended = time.Now()
	} else if w.least == minWindow && time.Since(w.contended) > contentionMemory {
		*w = newWindow(openWindow)
		return
	}
	mean := w.total / time.Duration(w.slots)
	w.slots, w.total = 0, 0
	if w.size == w.least || mean < w.base {
		w.base = mean
	}
	switch steady := w.base + w.base/4; {
	case mean <= steady:
		w.size = min(w.size+w.size/2, maxWindow)
	case mean <= steady+windowSlack:
		w.size = min(w.size+w.size/8, maxWindow)
	default:
		w.size = max(w.size-w.size/4, w.least)
	}
}
