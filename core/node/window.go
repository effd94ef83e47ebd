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
	// contentionMemory is how long the window keeps minWindow as its minimum size. The time is
	// measured from when two accounts last had commands pending at once.
	contentionMemory = 30 * time.Second
)

// A window limits how many slots the commands that are being replicated may occupy. The window
// grows from its minimum size as long as latency does not rise. Latency stays flat while commands
// wait only for the disk or the network, and not for each other.
type window struct {
	size, least int
	base        time.Duration // command latency at the minimum size
	contended   time.Time     // when two accounts last had commands pending at the same time

	// The field slots is the number of slots used by the commands observed in the current round.
	// The field total is the sum of their latencies, weighted by slots. A round ends when the
	// number of slots reaches the window's size.
	slots int
	total time.Duration
}

func newWindow(least int) window { return window{size: least, least: least} }

// contend records that two accounts have commands pending at the same time.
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
