package hub

import (
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/follow"
)

const (
	// At most sendSlots streams at a time send answers of more than smallAnswers bytes, so that lease
	// renewals do not queue behind thousands of them. A stream gives up its slot after slotTime even
	// if it has not finished, so that a slow client delays nobody for long.
	sendSlots    = 16
	smallAnswers = 8 << 10
	slotTime     = 20 * time.Millisecond

	keepAliveInterval = follow.Heartbeat / 2
)

// wake makes f send what it has. The caller holds hub.mu.
func (f *follower) wake() {
	if f.closed || f.round == 0 {
		return
	}
	f.again = true
	if !f.sending {
		f.sending = true
		f.sender.Go(f.flush)
	}
}

// flush sends frames until there is nothing to send.
func (f *follower) flush() {
	for {
		fr, err := f.take()
		if err == nil && fr == nil {
			return
		}
		if err == nil {
			err = f.send(fr)
		}
		if err != nil {
			f.end(err)
			return // f.sending stays set, so no other goroutine starts
		}
	}
}

// take returns the next frame. If it returns nil without an error, the goroutine must end.
func (f *follower) take() (*frame, error) {
	h := f.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	for f.again && !f.closed && f.ctx.Err() == nil {
		// The epoch is read after the view was set, so a caller never sees a change that was made
		// after its permission was revoked.
		if f.access == nil || f.checked != h.member.Auth() {
			if err := f.checkAccess(); err != nil {
				return nil, err
			}
			continue
		}
		f.again = false
		if fr := f.nextFrame(); fr != nil {
			return fr, nil
		}
	}
	f.sending = false
	return nil, nil
}

// checkAccess looks up the caller's permissions. The caller holds hub.mu, which checkAccess releases
// meanwhile.
func (f *follower) checkAccess() error {
	h := f.hub
	h.mu.Unlock()
	permit, auth, err := h.member.Permit(f.ctx)
	var a *access
	if err == nil {
		a = accessOf(permit)
	}
	h.mu.Lock()
	switch {
	case err != nil:
		return err
	case a.nothing():
		return rpctypes.ErrGRPCPermissionDenied
	case f.access == nil:
		f.access = a
	case !f.access.equal(a):
		return errAccess
	}
	f.checked = auth
	return nil
}

func (f *follower) send(fr *frame) error {
	defer fr.reset()
	if fr.answered > smallAnswers {
		release, err := f.awaitTurn(fr.answered)
		if err != nil {
			return err
		}
		defer release()
	}
	if fr.Current {
		fr.Age = time.Since(fr.confirmed)
	}
	fr.parts[0] = fr.Append(fr.header[:0])
	err := follow.SendFrame(f.sendMessage, fr.parts...)
	if err == nil && fr.Current {
		f.hub.member.Beat(f.ctx, fr.confirmed)
	}
	return err
}

func (f *follower) sendMessage(b []byte) error {
	f.blockedSince.Store(new(time.Now()))
	defer f.blockedSince.Store(nil)
	f.message.Value = b
	defer f.message.Reset()
	return f.conn.Send(&f.message)
}

// awaitTurn waits for a slot and for the memory to send n bytes of answers.
func (f *follower) awaitTurn(n int) (release func(), err error) {
	defer f.keepAlive()()
	if !chanutil.Acquire(f.ctx, f.hub.slots) {
		return nil, f.ctx.Err()
	}
	leave := sync.OnceFunc(func() { <-f.hub.slots })
	timer := time.AfterFunc(slotTime, leave)
	free := func() {}
	if n > budget.Small {
		if free, err = f.hub.member.Reserve(f.ctx, n); err != nil {
			return nil, err // the timer releases the slot
		}
	}
	return func() {
		timer.Stop()
		leave()
		free()
	}, nil
}

// keepAlive sends empty pieces of the next frame until stop is called. Otherwise a client that waits
// for its turn in a storm would give up on the member and join the queue of another one.
func (f *follower) keepAlive() (stop func()) {
	done, finished := make(chan struct{}), make(chan struct{})
	timer := time.AfterFunc(keepAliveInterval, func() {
		defer close(finished)
		for f.sendMessage([]byte{follow.Continued}) == nil {
			select {
			case <-done:
				return
			case <-time.After(keepAliveInterval):
			}
		}
	})
	return func() {
		close(done)
		if !timer.Stop() {
			<-finished
		}
	}
}
