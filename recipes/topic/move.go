package topic

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// End is the argument of [Topic.Seek] for the position after the last message.
const End int64 = math.MaxInt64

// A Move is the result of [Topic.Skip] or [Topic.Seek].
type Move struct {
	// Next is the sequence number of the message that follows the cursor.
	Next int64
	// Moved is false if the cursor had already passed the message to skip.
	Moved bool
}

// Skip moves the named cursor past message seq, which must be its next message or the one whose
// failure is recorded. Otherwise it returns [ErrPosition]. If the cursor has passed that message,
// Skip does nothing, so it is safe to repeat. If seq is 0, it skips the message or gap whose failure
// is recorded, unless the cursor's last move was a skip: a repeated call must not skip another one.
func (t *Topic) Skip(ctx context.Context, cursor string, seq int64) (Move, error) {
	if seq < 0 || seq == End {
		return Move{}, t.describe(fmt.Errorf("%w: %d is not the number of a message", sdk.ErrInvalid, seq))
	}
	next, err := t.findAfter(ctx, seq)
	if err != nil {
		return Move{}, t.describe(err)
	}

	move, err := t.move(ctx, cursor, next, func(v cursorvalue.Value, at int64) (cursorvalue.Value, error) {
		if seq == 0 && v.Failure.Seq != 0 && v.IsSkip() {
			return v, fmt.Errorf("%w: cursor %s has already skipped message %d; to skip another, specify %d",
				ErrPosition, cursor, v.Floor, v.Failure.Seq)
		}
		if seq == 0 {
			seq = v.Failure.Seq // a retry must not select a later failure
		}
		switch {
		case v.IsFailing(seq):
			return v.Skip(cursorvalue.Position{Seq: seq, Revision: v.Failure.Revision}, at), nil
		case seq == 0:
			return v, fmt.Errorf("%w: no failure is recorded for cursor %s; to skip its next message, specify %d",
				ErrPosition, cursor, v.Seq+1)
		case seq <= v.Seq:
			return v, nil
		case seq > next.last:
			return v, fmt.Errorf("%w: message %d does not exist; the last one is %d", ErrPosition, seq, next.last)
		case seq > v.Seq+1:
			return v, fmt.Errorf("%w: the next message of cursor %s is %d, not %d; to pass several messages, use seek",
				ErrPosition, cursor, v.Seq+1, seq)
		}
		return v.Skip(cursorvalue.Position{Seq: seq, Revision: next.Revision}, at), nil
	})
	return move, t.describe(err)
}

// Seek moves the named cursor forward or backward, so that its next message is seq, or the first
// retained one after that. With [End], it is the next one to be published. Subscribers get no gap
// for the messages that Seek passes. A higher number than that of the next publication is an
// [ErrPosition].
func (t *Topic) Seek(ctx context.Context, cursor string, seq int64) (Move, error) {
	if seq < 1 {
		return Move{}, t.describe(fmt.Errorf("%w: %d is not the number of a message", sdk.ErrInvalid, seq))
	}
	to, err := t.findBefore(ctx, seq)
	if err != nil {
		return Move{}, t.describe(err)
	}
	if seq != End && seq > to.last+1 {
		return Move{}, t.describe(fmt.Errorf("%w: message %d does not exist; the last one is %d",
			ErrPosition, seq, to.last))
	}

	epoch := cursorvalue.FirstEpoch + 1 + rand.Int64N(1<<40)
	move, err := t.move(ctx, cursor, to, func(_ cursorvalue.Value, at int64) (cursorvalue.Value, error) {
		return cursorvalue.Seek(to.Position, at, epoch), nil
	})
	return move, t.describe(err)
}

// A location is a position in one incarnation of a topic.
type location struct {
	cursorvalue.Position
	last    int64 // the sequence number of the last message
	created int64 // the create revision of the tail
}

// findBefore returns the position before the first retained message whose number is at least seq, or
// else the end of the log.
func (t *Topic) findBefore(ctx context.Context, seq int64) (location, error) {
	r, _, err := outcome.WaitTxn(ctx, t.client, sdk.Txn{Then: []sdk.Op{
		sdk.OpGet(t.prefix + "tail"),
		sdk.OpGet(t.log(min(seq, End-1)), sdk.WithRange(t.log(End)), sdk.WithKeysOnly(), sdk.WithLimit(1)),
	}})
	if err != nil {
		return location{}, err
	}
	kv, ok := r.Results[0].Get.First()
	if !ok {
		return location{}, ErrNoTopic
	}
	end, err := parseTail(kv)
	if err != nil {
		return location{}, err
	}

	l := location{cursorvalue.Position{Seq: end.Seq, Revision: r.Header.Revision}, end.Seq, kv.CreateRevision}
	if kv, ok := r.Results[1].Get.First(); ok && kv.Key < t.log(end.Seq+1) {
		m, err := t.parseMessage(kv)
		if err != nil {
			return l, err
		}
		l.Position = cursorvalue.Position{Seq: m.Seq - 1, Revision: m.Revision - 1}
	}
	return l, nil
}

// findAfter returns the position after message seq, even if that was trimmed, so that a subscriber
// still finds the later messages that are only in the store's history.
func (t *Topic) findAfter(ctx context.Context, seq int64) (location, error) {
	l, err := t.findBefore(ctx, seq+1)
	if err != nil || l.Seq <= seq || seq == 0 {
		return l, err
	}

	// Search for the first revision that is not compacted, and at which the tail had reached seq.
	l.Seq = seq
	for low := l.created; low < l.Revision; {
		middle := low + (l.Revision-low)/2
		r, err := outcome.Get(ctx, t.client, t.prefix+"tail", sdk.WithRev(middle))
		var then tail
		if kv, ok := r.First(); ok {
			then, err = parseTail(kv)
		}
		switch {
		case err != nil && !errors.Is(err, sdk.ErrCompacted):
			return l, err
		case then.Seq < seq:
			low = middle + 1
		default:
			l.Revision = middle
		}
	}
	return l, nil
}

// A change returns the new value of a cursor that was read at the given revision.
type change func(v cursorvalue.Value, at int64) (cursorvalue.Value, error)

// maxLostMoves is how often a move yields to a save.
const maxLostMoves = 3

// move applies a change once, and only to the incarnation of the topic that in belongs to.
func (t *Topic) move(ctx context.Context, cursor string, in location, apply change) (Move, error) {
	var doubtful cursorvalue.Value // what an attempt without a response has tried to write
	var seen cursorvalue.Value     // what the previous attempt has read
	for key, lost := t.cursor(cursor), 0; ; lost++ {
		kv, v, at, err := t.readCursor(ctx, cursor)
		if err != nil {
			if doubtful.At != 0 {
				err = wrap(err, sdk.ErrUnknownOutcome)
			}
			return Move{}, err
		}
		if doubtful.At != 0 && (v.Mark == doubtful.Mark || (v.Epoch == doubtful.Epoch && v.Epoch != seen.Epoch)) {
			return Move{Next: doubtful.Seq + 1, Moved: true}, nil
		}
		next, err := apply(v, at)
		if err != nil || next == v {
			return Move{Next: v.Seq + 1}, err
		}

		// A busy subscriber saves faster than a move can read and write. A move that keeps losing
		// to saves therefore overwrites them, which at worst repeats their messages.
		unchanged := sdk.CmpMod(key, "=", kv.ModRevision)
		if lost >= maxLostMoves && v.Mark == seen.Mark {
			unchanged = sdk.CmpCreate(key, "=", kv.CreateRevision)
		}
		seen = v
		r, doubt, err := outcome.WaitTxn(ctx, t.client, sdk.Txn{
			If:   []sdk.Cmp{unchanged, sdk.CmpCreate(t.prefix+"tail", "=", in.created)},
			Then: []sdk.Op{sdk.OpPut(key, next.Encode())},
			Else: []sdk.Op{sdk.OpGet(t.prefix+"tail", sdk.WithKeysOnly())},
		})
		if err != nil {
			return Move{}, err
		}
		if r.Succeeded {
			return Move{Next: next.Seq + 1, Moved: true}, nil
		}
		if tail, _ := r.Results[0].Get.First(); tail.CreateRevision != in.created {
			return Move{}, fmt.Errorf("%w: it was deleted meanwhile", ErrNoTopic)
		}
		if doubt {
			doubtful = next
		}
	}
}

// readCursor returns an existing cursor, and the revision of the read.
func (t *Topic) readCursor(ctx context.Context, name string) (kv sdk.KV, v cursorvalue.Value, at int64, err error) {
	r, err := outcome.Get(ctx, t.client, t.cursor(name))
	if err != nil {
		return kv, v, 0, err
	}
	kv, ok := r.First()
	if !ok {
		return kv, v, r.Header.Revision, fmt.Errorf("%w: %q", ErrNoCursor, name)
	}
	if v, err = cursorvalue.Parse(kv.Value); err != nil {
		err = fmt.Errorf("cursor %s: key %q has the invalid value %q: %w; use another name for the cursor",
			name, kv.Key, kv.Value, waitqueue.ErrUnrelated)
	}
	return kv, v, r.Header.Revision, err
}

// ReportFailure records in the named cursor that an attempt to handle m has failed. From the second
// failure, `muster ctl doctor` names the subscriber, until the cursor passes m. [Topic.Consume]
// reports its failures itself.
//
// The first 1,024 bytes of the cause are stored, and all who may read the cursor can see them.
// Credentials in URLs and values with names such as "password" are removed.
// ReportFailure takes at most 3 s. A subscriber should continue if it fails, as it does without
// permission or space.
func (t *Topic) ReportFailure(ctx context.Context, cursor string, m Message, cause error) error {
	if cause == nil {
		return t.describe(fmt.Errorf("%w: ReportFailure requires an error", sdk.ErrInvalid))
	}
	ctx, cancel := context.WithTimeout(ctx, lastSaveTime)
	defer cancel()

	for {
		kv, v, _, err := t.readCursor(ctx, cursor)
		if err != nil {
			return t.describe(err)
		}
		next := v.Fail(m.delivery(), cause.Error(), time.Now())
		if next == v || t.isForeign(m.History) {
			return nil
		}

		r, doubt, err := outcome.WaitTxn(ctx, t.client, sdk.Txn{
			If:   []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)},
			Then: []sdk.Op{sdk.OpPut(kv.Key, next.Encode())},
		})
		if err != nil || r.Succeeded || doubt { // one failure must not count twice
			return t.describe(err)
		}
	}
}

// isRefusal reports whether a permission, a quota or a full store has refused a request.
func isRefusal(err error) bool {
	return errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrNoSpace)
}
