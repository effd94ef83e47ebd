package topic

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/topiccursor"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// lastSaveTime limits the attempt to save a cursor when its subscriber stops.
const lastSaveTime = 3 * time.Second

// Save stores m as the position of the named cursor, for [FromCursor]. It does not coordinate
// several subscribers of one cursor; [Topic.Consume] does.
//
// Save does not undo a move. It does nothing if m was delivered before a [Topic.Seek], or precedes
// the position to which the cursor was last moved. A message without an Epoch counts as delivered
// before a seek if it was published before it.
//
// Save waits through an outage until ctx ends. If ctx can never end, as with [context.Background],
// Save fails when no member has accepted the write within the client's timeout.
//
// If ctx is canceled before or during the call, Save makes one more attempt of at most 3 s, so that
// a subscriber that stops does not repeat its last message. It makes none if ctx's deadline has
// passed, or if ctx comes from a lock, a leadership or a session that has ended, because a
// successor may have moved the cursor.
//
// If the store has been restored since m was received, Save does nothing. The restore also reset
// the cursor, so it already matches the restored messages. If only the write's own response reveals
// the restore, Save deletes the cursor, and the next subscription begins with the oldest message.
func (t *Topic) Save(ctx context.Context, cursor string, m Message) error {
	s := &saving{Topic: t, key: t.cursor(cursor), message: m}
	attempt := func() (struct{}, error) { return struct{}{}, s.attempt(ctx) }
	if ctx.Done() == nil {
		_, _, err := outcome.Do(ctx, attempt)
		return t.describe(err)
	}

	_, err := outcome.Retry(ctx, attempt)
	if err == nil || ctx.Err() == nil {
		return t.describe(err)
	}
	if loss := waitqueue.Loss(ctx); loss != nil {
		return t.describe(fmt.Errorf("%w: %w", loss, err)) // err may match loss without naming it
	}

	limit := lastSaveTime
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline))
	}
	if limit <= 0 || errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		return t.describe(wrap(err, stopReason(ctx)))
	}

	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	lastErr := s.attempt(last)
	if lastErr == nil {
		return nil
	}
	if errors.Is(err, sdk.ErrUnknownOutcome) {
		lastErr = wrap(lastErr, sdk.ErrUnknownOutcome)
	}
	return t.describe(wrap(lastErr, stopReason(ctx)))
}

// saving is the state of one call of Save.
type saving struct {
	*Topic
	key     string
	message Message
	tried   bool
	written []byte // the value that an attempt has written, or may have
}

func (s *saving) attempt(ctx context.Context) error {
	// A retry reads, because the outage may have ended with a restore, which any response reveals.
	current := s.saved.get(s.key)
	isGuess := current != nil && !s.tried
	s.tried = true
	if err := s.write(ctx, current, isGuess); err != nil {
		return err
	}
	if s.written == nil || !s.isForeign(s.message.History) {
		return nil
	}

	// If the write has reached the restored store, delete the cursor, so that the next subscription
	// starts with the oldest message and misses nothing.
	_, err := s.client.Txn(ctx, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpValue(s.key, "=", s.written)},
		Then: []sdk.Op{sdk.OpDelete(s.key)},
	})
	return err
}

// write replaces the cursor's value. Unless it has a guess of that value, it reads it first.
func (s *saving) write(ctx context.Context, current []byte, isGuess bool) error {
	exists := isGuess
	if !isGuess {
		r, err := s.client.Get(ctx, s.key)
		if err != nil {
			return err
		}
		kv, ok := r.First()
		current, exists = kv.Value, ok
	}

	for !s.isForeign(s.message.History) {
		v, _ := cursorvalue.Parse(current) // an invalid value is replaced
		next := v.Save(s.message.delivery()).Encode()
		if bytes.Equal(next, current) {
			if isGuess {
				return s.write(ctx, nil, false)
			}
			return nil
		}

		unchanged := sdk.CmpCreate(s.key, "=", 0)
		if exists {
			unchanged = sdk.CmpValue(s.key, "=", current)
		}
		r, err := s.client.Txn(ctx, sdk.Txn{
			If:   []sdk.Cmp{unchanged},
			Then: []sdk.Op{sdk.OpPut(s.key, next)},
			Else: []sdk.Op{sdk.OpGet(s.key)},
		})
		if r.Succeeded || errors.Is(err, sdk.ErrUnknownOutcome) {
			s.written = next
			s.saved.set(s.key, next)
		}
		if err != nil || r.Succeeded {
			return err
		}
		kv, ok := r.Results[0].Get.First()
		current, exists, isGuess = kv.Value, ok, false
	}
	return nil
}

// savedValues remembers what Save last wrote to each cursor, so that the next call needs no read.
type savedValues struct {
	mu    sync.Mutex
	byKey map[string][]byte
}

func (s *savedValues) get(key string) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byKey[key]
}

func (s *savedValues) set(key string, value []byte) {
	const maxCursors = 1024
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byKey == nil || len(s.byKey) > maxCursors {
		s.byKey = map[string][]byte{}
	}
	s.byKey[key] = value
}

func (t *Topic) cursor(name string) string { return topiccursor.Key(t.prefix, name) }

func (m Message) delivery() cursorvalue.Delivery {
	position := cursorvalue.Position{Seq: m.Seq, Revision: m.Revision}
	return cursorvalue.Delivery{Position: position, Epoch: m.Epoch, IsGap: m.Missed != 0}
}

// stopReason returns nil until ctx has ended, and then an error that matches both its error and its
// cause.
func stopReason(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return wrap(context.Cause(ctx), err)
	}
	return nil
}

// wrap returns an error that matches both err and reason.
func wrap(err, reason error) error {
	if errors.Is(err, reason) {
		return err
	}
	return fmt.Errorf("%w: %w", reason, err)
}
