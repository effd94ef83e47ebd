package topic

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/recipes/internal/contest"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// A Topic makes one write at a time. The calls of Publish that arrive meanwhile wait in a queue, and
// the next write combines them into one entry. Nothing waits for more calls to arrive.
//
// The writer is the goroutine that makes the writes. A call that finds the Topic idle is the writer
// for its first attempt. Another goroutine takes over for as long as the queue is not empty.

const (
	// maxGroupBytes limits the size of combined calls, well below the default limit of a request.
	maxGroupBytes = 256 << 10
	// interruptDelay is how long a combined write may continue after one of its callers has given
	// up. It is then interrupted, because only its error can tell that caller whether it was sent.
	interruptDelay = 100 * time.Millisecond
)

// A call is one call of Publish.
type call struct {
	ctx    context.Context
	values [][]byte
	size   int64
	caller any // calls may be combined only if their callers are equal

	state callState     // guarded by Topic.mu
	done  chan struct{} // closed when seq and err are set
	seq   int64
	err   error

	// Only the writer uses the fields below once the call is queued.
	alone bool // the call is not combined with others
	begun bool // it has made a conditional write
	pace  contest.Contest
	// interruptions counts the attempts that were interrupted for another call. Only calls with equal
	// counts are combined, so a series of impatient callers cannot starve a patient one.
	interruptions int
}

type callState int

const (
	queued    callState = iota // no attempt can publish the call's messages
	writing                    // the call must wait for the end of the attempt
	resolving                  // the outcome is unknown, and the writer is finding it out
	finished
)

// do queues c and waits for its result.
func (t *Topic) do(c *call) (int64, error) {
	t.mu.Lock()
	t.mu.queue = append(t.mu.queue, c)
	var first []*call
	if !t.mu.hasWriter {
		first = t.takeGroupLocked()
	}
	t.mu.Unlock()

	if first != nil {
		t.write(first)
		if next := t.takeGroup(); next != nil {
			go t.writeAll(next)
		}
	}
	select {
	case <-c.done:
	case <-c.ctx.Done():
		t.mu.Lock()
		t.leaveLocked(c)
		t.mu.Unlock()
		<-c.done
	}
	return c.seq, c.err
}

// leaveLocked finishes c if its context has ended, unless c must wait for an attempt.
func (t *Topic) leaveLocked(c *call) {
	switch {
	case c.ctx.Err() == nil:
	case c.state == queued:
		t.mu.queue = slices.DeleteFunc(t.mu.queue, func(other *call) bool { return other == c })
		c.finishLocked(0, context.Cause(c.ctx))
	case c.state == resolving:
		c.finishLocked(0, fmt.Errorf("%w: %w", sdk.ErrUnknownOutcome, context.Cause(c.ctx)))
	}
}

func (c *call) finishLocked(seq int64, err error) {
	c.seq, c.err, c.state = seq, err, finished
	close(c.done)
}

// writeAll writes the given group, and then others until the queue is empty.
func (t *Topic) writeAll(group []*call) {
	for ; group != nil; group = t.takeGroup() {
		t.write(group)
		runtime.Gosched() // lets the callers that have just been answered join the next group
	}
}

func (t *Topic) takeGroup() []*call {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.takeGroupLocked()
}

// takeGroupLocked dequeues the first call and those that can be combined with it. The caller is
// then the writer, unless there is no call and the result is nil.
func (t *Topic) takeGroupLocked() (group []*call) {
	var count, size int64 // the room that is left
	t.mu.queue = slices.DeleteFunc(t.mu.queue, func(c *call) bool {
		switch {
		case c.ctx.Err() != nil:
			c.finishLocked(0, context.Cause(c.ctx))
			return true
		case group == nil:
			count, size = t.groupLimits()
		case !c.mayJoin(group[0]) || int64(len(c.values)) > count || c.size > size:
			return false
		}
		count, size = count-int64(len(c.values)), size-c.size
		c.state, group = writing, append(group, c)
		return true
	})
	t.mu.hasWriter = group != nil
	return group
}

func (c *call) mayJoin(first *call) bool {
	return !c.alone && !first.alone && c.caller == first.caller && c.interruptions == first.interruptions
}

// groupLimits returns the number and total size of the messages in a group.
func (t *Topic) groupLimits() (count, size int64) {
	count, size = maxBatch>>t.groupHalvings, maxGroupBytes>>t.groupHalvings
	// An entry never trims its own messages.
	if t.maxCount > 0 {
		count = min(count, t.maxCount)
	}
	if t.maxBytes > 0 {
		size = min(size, t.maxBytes)
	}
	return count, size
}

// write makes one attempt to publish a group. It finishes each call or queues it again.
func (t *Topic) write(group []*call) {
	first := group[0]
	if len(group) == 1 {
		seq, err := t.attempt(first.ctx, first, t.newEntry(group))
		t.settle(group, seq, err)
		return
	}

	ctx, cancel := t.groupContext(group, 1, interruptDelay)
	seq, err := t.attempt(ctx, first, t.newEntry(group))
	isInterrupted := ctx.Err() != nil
	cancel()
	if open, ok := errors.AsType[*unresolved](err); ok && isInterrupted && t.beginResolving(group) {
		ctx, cancel = t.groupContext(group, len(group), 0)
		seq, err = open.resolve(ctx)
		cancel()
	}

	if err != nil && !errors.Is(err, sdk.ErrUnknownOutcome) {
		// Nothing was written. Any of the calls may be the cause, so each gets its own error.
		for _, c := range group {
			if isInterrupted {
				c.interruptions++
			} else {
				c.alone = true
			}
		}
		if outcome.TooLarge(err) {
			t.groupHalvings++
		}
		err = nil
	}
	t.settle(group, seq, err)
}

// newEntry returns the entry that publishes the messages of a group.
func (t *Topic) newEntry(group []*call) entry {
	e := entry{MaxCount: t.maxCount, MaxBytes: t.maxBytes}
	for _, c := range group {
		for _, v := range c.values {
			if len(group) > 1 {
				v = bytes.Clone(v) // the write can outlast the call
			}
			e.Values = append(e.Values, v)
		}
	}
	return e
}

// groupContext returns the context for a group's requests. It ends the given delay after n of the
// calls' contexts have ended.
func (t *Topic) groupContext(group []*call, n int, delay time.Duration) (context.Context, context.CancelFunc) {
	ctx, release := context.WithoutCancel(group[0].ctx), context.CancelFunc(func() {})
	if deadline, ok := t.groupDeadline(group); ok {
		ctx, release = context.WithDeadline(ctx, deadline)
	}
	ctx, cancel := context.WithCancel(ctx)

	var ended atomic.Int64
	onEnd := func() {
		if ended.Add(1) == int64(n) {
			defer time.AfterFunc(delay, cancel).Stop()
			<-ctx.Done()
		}
	}
	var stops []func() bool
	for _, c := range group {
		if c.ctx.Done() != nil {
			stops = append(stops, context.AfterFunc(c.ctx, onEnd))
		}
	}
	return ctx, func() {
		for _, stop := range stops {
			stop()
		}
		cancel()
		release()
	}
}

// groupDeadline returns the deadline that lets a request wait as long as it would for the most
// patient call. Without a deadline, the client's timeout applies to each request.
func (t *Topic) groupDeadline(group []*call) (latest time.Time, ok bool) {
	allBounded := true
	for _, c := range group {
		deadline, bounded := c.ctx.Deadline()
		allBounded = allBounded && bounded
		if bounded && deadline.After(latest) {
			latest = deadline
		}
	}
	return latest, allBounded || time.Until(latest) > clientinfo.Timeout(t.client.Conn())
}

// beginResolving finishes the calls that have given up, and reports whether any others remain.
func (t *Topic) beginResolving(group []*call) (remain bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range group {
		c.state = resolving
		t.leaveLocked(c)
		remain = remain || c.state == resolving
	}
	return remain
}

// settle gives the result of an attempt to its calls. The argument seq is the number of the group's
// last message. If there is neither a number nor an error, the calls return to the head of the queue.
func (t *Topic) settle(group []*call, seq int64, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if seq > 0 {
		t.last = seq
	}
	var again []*call
	for _, c := range slices.Backward(group) {
		switch {
		case c.state == finished:
		case err != nil:
			c.finishLocked(0, err)
		case seq > 0, len(c.values) == 0:
			c.finishLocked(seq, nil)
		default:
			c.state, again = queued, append(again, c)
		}
		seq -= int64(len(c.values))
	}

	slices.Reverse(again)
	t.mu.queue = slices.Insert(t.mu.queue, 0, again...)
}
