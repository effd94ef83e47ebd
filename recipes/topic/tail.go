package topic

import (
	"fmt"
	"slices"

	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// A tail describes the end of the topic's log. Its methods plan a conditional write.
type tail sequence.Tail

// A mark is a position at which the log can be cut without reading the messages. Each publisher
// spaces its marks for its own size limit, and the store's append leaves at most one.
type mark = sequence.Mark

func parseTail(kv sdk.KV) (tail, error) {
	l, err := sequence.ParseTail(kv.Value)
	if err != nil {
		err = fmt.Errorf("%w: %q holds %.100q, which is not a topic's tail", waitqueue.ErrUnrelated, kv.Key, kv.Value)
	}
	return tail(l), err
}

// end returns the position of the next message.
func (l tail) end() mark { return mark{Seq: l.Seq + 1, Bytes: l.Bytes} }

// marksAfter returns the marks of the messages after seq.
func (l tail) marksAfter(seq int64) []mark {
	return slices.DeleteFunc(slices.Clone(l.Marks), func(m mark) bool { return m.Seq <= seq })
}

// slack returns how many bytes trimming may remove beyond what the size limit requires.
func (e entry) slack() int64 { return e.MaxBytes / 8 }

// A cutKind classifies the cut that the marks suggest for a size limit.
type cutKind int

const (
	exactCut  cutKind = iota // the limit requires no trimming, or leaves room for no older message
	closeCut                 // the cut is within the slack, unless later messages have expired
	coarseCut                // the marks are too far apart to show where the cut belongs
)

// add returns the tail after e's messages. It never trims those messages.
func (l tail) add(e entry) (next tail, kind cutKind) {
	next = tail{Seq: l.Seq + int64(len(e.Values)), Bytes: l.Bytes + e.size(), Cut: max(l.Cut, 1), Marks: l.Marks}
	if e.MaxCount > 0 {
		next.Cut = max(next.Cut, next.Seq-e.MaxCount+1)
	}
	next.Cut = min(next.Cut, l.Seq+1)

	if e.MaxBytes > 0 {
		if len(l.Marks) == 0 || l.Marks[0].Seq > next.Cut {
			l.Marks = slices.Concat([]mark{{Seq: 1}}, l.Marks)
		}
		if at, how := l.findSizeCut(e); at.Seq > next.Cut {
			next.Cut, kind = at.Seq, how
			l.Marks = append([]mark{at}, l.marksAfter(at.Seq)...)
		}
		next.Marks = l.extendMarks(e)
	}

	for len(next.Marks) > 1 && next.Marks[1].Seq <= next.Cut {
		next.Marks = next.Marks[1:]
	}
	return next, kind
}

// findSizeCut returns the earliest known position from which the log and e fit in e's size limit.
func (l tail) findSizeCut(e entry) (mark, cutKind) {
	at, room := l.end(), e.MaxBytes-e.size()
	if room < 0 {
		return at, exactCut
	}
	for _, m := range slices.Backward(l.Marks) {
		if l.Bytes-m.Bytes <= room {
			at = m
			continue
		}
		isFull := m.Seq >= l.Cut && l.Bytes-at.Bytes >= room-e.slack()
		if isFull || at.Seq == m.Seq+1 || at.Bytes-m.Bytes <= e.slack() {
			return at, closeCut
		}
		return at, coarseCut
	}
	return at, exactCut
}

// extendMarks returns the marks, of which there must be one, followed by those for e's messages.
// New marks are at most the slack or one message apart.
func (l tail) extendMarks(e entry) []mark {
	marks, at := slices.Clone(l.Marks), l.end()
	for _, v := range e.Values {
		after := mark{Seq: at.Seq + 1, Bytes: at.Bytes + int64(len(v))}
		if last := marks[len(marks)-1]; last.Seq < at.Seq && after.Bytes-last.Bytes > e.slack() {
			marks = append(marks, at)
		}
		at = after
	}
	return marks
}
