package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// maxUnsaved is the number of messages that a crash of a consumer can repeat.
const maxUnsaved = 100

// A saver writes a consumer's cursor during one turn. It has one write in flight, and the next
// covers all messages that were handled meanwhile.
//
// Each write requires that the turn is held and that the cursor is unchanged, so a delayed request
// has no effect.
type saver struct {
	*consumer
	turn    *waitqueue.Held
	slots   chan struct{} // has an element for each message that is being handled or is unsaved
	handled chan Message  // without their values

	value    cursorvalue.Value // the cursor as last seen
	mod      int64             // its mod revision; 0 if it does not exist
	isOthers bool              // another program has written that position during this turn
}

func newSaver(ctx context.Context, c *consumer, turn *waitqueue.Held) (*saver, error) {
	s := &saver{
		consumer: c, turn: turn,
		slots: make(chan struct{}, maxUnsaved), handled: make(chan Message, maxUnsaved),
	}
	err := s.refresh(ctx)
	s.isOthers = false
	return s, err
}

func (s *saver) refresh(ctx context.Context) error {
	r, err := outcome.Get(ctx, s.client, s.cursor(s.name))
	if err == nil {
		kv, _ := r.First()
		s.observe(kv)
	}
	return err
}

func (s *saver) observe(kv sdk.KV) {
	v, _ := cursorvalue.Parse(kv.Value) // the subscription reports an invalid value
	s.isOthers = s.isOthers || v.Position != s.value.Position
	s.value, s.mod = v, kv.ModRevision
}

// reserve waits until another message may be handled. It returns false if ctx ends first.
func (s *saver) reserve(ctx context.Context) bool { return chanutil.Acquire(ctx, s.slots) }

// release ends a reservation for a message that will not be saved.
func (s *saver) release() { <-s.slots }

// record schedules the saving of a message for which reserve was called. It does not block.
func (s *saver) record(m Message) {
	m.Value = nil
	s.handled <- m
}

// close makes run return when it has saved the recorded messages.
func (s *saver) close() { close(s.handled) }

// run saves the recorded messages. It calls stop if the consumer must handle no further ones.
func (s *saver) run(ctx context.Context, stop func(error)) error {
	for m := range s.handled {
		more := len(s.handled)
		for range more {
			m = <-s.handled
		}
		err := s.save(ctx, m)
		if s.needsTrade(err) {
			stop(err)
			return s.trade(ctx, m)
		}
		if err != nil {
			return err
		}
		for range 1 + more {
			<-s.slots
		}
	}
	return nil
}

// needsTrade reports whether a quota has refused the cursor another digit. The keys of the turns may
// have taken that space.
func (s *saver) needsTrade(err error) bool { return s.mod != 0 && errors.Is(err, sdk.ErrQuotaExceeded) }

// trade waits for the running handler, and then saves the last message in exchange for the turn's key.
// The key of the next turn may exceed the quota again.
func (s *saver) trade(ctx context.Context, last Message) error {
	for m := range s.handled {
		last = m
	}
	return s.write(ctx, last, sdk.OpDelete(s.turn.Key()))
}

// save moves the cursor to m. It waits through an outage and a full store.
func (s *saver) save(ctx context.Context, m Message) error {
	backoff := retry.Jittered(time.Second, 10*time.Second)
	for {
		err := s.write(ctx, m)
		if err == nil {
			return nil
		}
		err = fmt.Errorf("topic %s: save message %d: %w", s.consumer, m.Seq, err)
		if !errors.Is(err, sdk.ErrNoSpace) || s.needsTrade(err) {
			return err
		}
		s.report(err)
		if !backoff.Wait(ctx) {
			return err
		}
	}
}

func (s *saver) write(ctx context.Context, m Message, also ...sdk.Op) error {
	key := s.cursor(s.name)
	for isCurrent := false; ; isCurrent = true {
		if s.isForeign(m.History) {
			return errNewHistory
		}
		next := s.value.Save(m.delivery())
		if s.isOthers && s.value.Covers(next.Position) {
			next.Position = s.value.Position
		}
		if next == s.value && isCurrent {
			return nil
		}
		if next == s.value { // the cursor may have been moved since it was last seen
			if err := s.refresh(ctx); err != nil {
				return err
			}
			continue
		}

		r, _, err := outcome.WaitTxn(ctx, s.client, sdk.Txn{
			If:   append(s.turn.Guard(), sdk.CmpMod(key, "=", s.mod)),
			Then: append([]sdk.Op{sdk.OpPut(key, next.Encode())}, also...),
			Else: []sdk.Op{sdk.OpGet(key)},
		})
		if err != nil {
			return err
		}
		if r.Succeeded {
			s.isOthers = s.isOthers && next.Position == s.value.Position
			s.value, s.mod = next, r.Header.Revision
			return s.revertIfRestored(ctx, m)
		}

		kv, _ := r.Results[0].Get.First()
		if kv.ModRevision == s.mod {
			return cmp.Or(s.turn.Verify(ctx), turnErrors.Lost) // Verify ends the handler's context
		}
		s.observe(kv)
	}
}

// revertIfRestored deletes the cursor if the response to its write has revealed a restore, as Save
// does. The write can succeed because a backup also holds the key of the turn.
func (s *saver) revertIfRestored(ctx context.Context, m Message) error {
	if !s.isForeign(m.History) {
		return nil
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastSaveTime)
	defer cancel()
	key := s.cursor(s.name)
	_, _, err := outcome.WaitTxn(ctx, s.client, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(key, "=", s.mod)},
		Then: []sdk.Op{sdk.OpDelete(key)},
	})
	return errors.Join(errNewHistory, err)
}
