package watch

// An entry is an element of a stream's queue. It becomes one Response.
type entry struct {
	w      *watcher
	events []*Encoded
	cost   int
	rev    int64
	kind   kind
	ctl    *Response // the response of a control entry
}

type kind uint8

const (
	// Events from Notify. More events may be added to such an entry while it is queued.
	kindLive    kind = iota
	kindHistory      // events read from history
	kindControl      // a "created", "canceled" or progress response
)

// entryOverhead is the number of bytes charged for each queue entry, in addition to the size of its
// events.
const entryOverhead = 96

// A queue is a FIFO ring of entries. Entries are numbered consecutively from 1, and can be looked
// up by number while they are queued.
type queue struct {
	ring []entry // length zero or a power of two
	head uint64  // sequence number of the oldest entry, minus one
	n    int
	peak int // maximum length since the queue was last empty
}

const minRing = 4

// push appends e to the queue and returns the sequence number assigned to it.
func (q *queue) push(e entry) uint64 {
	if q.n == len(q.ring) {
		q.resize(max(minRing, 2*len(q.ring)))
	}
	q.n++
	q.peak = max(q.peak, q.n)
	number := q.head + uint64(q.n)
	*q.slot(number) = e
	return number
}

func (q *queue) pop() entry {
	p := q.slot(q.head + 1)
	e := *p
	*p = entry{}
	q.head++
	q.n--
	if q.n == 0 {
		// Shrink gradually, so that one burst does not pin memory and regular bursts do not resize
		// the ring each time.
		if len(q.ring) > minRing && q.peak < len(q.ring)/4 {
			q.resize(len(q.ring) / 2)
		}
		q.peak = 0
	}
	return e
}

// last returns the newest entry, or nil.
func (q *queue) last() *entry { return q.at(q.head + uint64(q.n)) }

// dropLast removes the newest entry. The next entry that is pushed reuses its sequence number.
func (q *queue) dropLast() {
	*q.last() = entry{}
	q.n--
}

// at returns the entry with the given number, or nil if it has been dequeued.
func (q *queue) at(number uint64) *entry {
	if number <= q.head {
		return nil
	}
	return q.slot(number)
}

func (q *queue) slot(number uint64) *entry { return &q.ring[number&uint64(len(q.ring)-1)] }

func (q *queue) resize(size int) {
	ring := make([]entry, size)
	for i := range q.n {
		number := q.head + 1 + uint64(i)
		ring[number&uint64(size-1)] = *q.slot(number)
	}
	q.ring = ring
}
