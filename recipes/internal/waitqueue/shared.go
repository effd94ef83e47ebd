package waitqueue

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/sdk"
)

// Other calls on the same lease may adopt a shared key, that is, use it as their own. etcd's mutex
// adopts a key without writing to it, so adoption cannot be detected. The only way to be sure that
// nobody holds the lock through this key is to find an older key ahead of it in the queue.
//
// While a key waits in the queue, its version tracks how many calls share it. Each call that finds
// the key already there rewrites it, which increments the version. A call that gives up rewrites
// the key too, if the version is even. An odd version thus means that one call is left. This count
// is exact for up to two calls at a time. A wrong count can cost a call its place in the queue, but
// never causes a held key to be deleted.

const (
	// turnWindow applies to a call that has given up waiting. For this long afterwards, the call
	// may delete its key even if the key is first in the queue.
	turnWindow = time.Second
	// The stall detector's timer fires every pulseInterval. A gap longer than stallTime means that
	// the process was suspended.
	pulseInterval = 500 * time.Millisecond
	stallTime     = pulseInterval + 750*time.Millisecond
)

// stallDetector detects that this process was suspended. This matters because the client may have
// retried its call on another server in the meantime, and that call may now be using the key.
type stallDetector struct {
	begun   time.Time
	last    atomic.Int64 // when the timer last fired, as an offset from begun
	resumed atomic.Int64 // when the timer last fired late, or zero
	stopped atomic.Bool
}

func startStallDetector() *stallDetector {
	p := &stallDetector{begun: time.Now()}
	time.AfterFunc(pulseInterval, p.beat)
	return p
}

func (p *stallDetector) beat() {
	if p.stopped.Load() {
		return
	}
	now := time.Since(p.begun)
	if now-time.Duration(p.last.Load()) > stallTime {
		p.resumed.Store(int64(now))
	}
	p.last.Store(int64(now))
	time.AfterFunc(pulseInterval, p.beat)
}

func (p *stallDetector) stop() {
	p.stopped.Store(true)
}

// stalled reports whether the process was suspended within the last few seconds.
func (p *stallDetector) stalled() bool {
	last, resumed := time.Duration(p.last.Load()), time.Duration(p.resumed.Load())
	now := time.Since(p.begun)
	return now-last > stallTime || resumed != 0 && now-resumed < cleanupTime
}

// join registers this call as a waiter on a shared key that another call created. It does so by
// rewriting the key, which raises the key's version.
func (p *Waiter) join(ctx context.Context) error {
	if !p.cfg.Borrowed || !p.found || p.front {
		return nil
	}
	// Write this call's marker key before joining. Once this call counts as a waiter, the call that
	// created the shared key may leave and delete its own marker.
	if p.cfg.Session.TTL() > ParkTTL {
		_, _ = p.mark(ctx) // on failure, Block tries again
	}
	err := p.attach(ctx)
	p.joined = err == nil
	return err
}

// A withdrawal cleans up after a failed call that used a shared key. It ends the call's use of the
// key, and deletes the key if no other call uses it.
type withdrawal struct {
	place *Waiter
	begun time.Time
	// counted is the key's mod revision at the time when this call last tried to decrement the
	// count of waiting calls. It is zero if there is no such attempt.
	counted int64
}

// try makes one attempt at the withdrawal. It returns nil if the withdrawal is complete.
//
// If the caller has lost its permission, the server that runs the call for it undoes the call's
// write as root. When it acts as root, the server never deletes a key that is first in the queue,
// because someone may hold the lock through that key.
func (w *withdrawal) try(ctx context.Context) error {
	err := w.withdraw(ctx, true)
	if !isRefusal(err) || !w.place.cfg.Borrowed {
		return err
	}
	if root, ok := asRoot(ctx, w.place.cfg.Session.Client()); ok {
		return w.withdraw(root, false)
	}
	return err
}

func (w *withdrawal) withdraw(ctx context.Context, evenFirst bool) error {
	p := w.place
	c := p.cfg.Session.Client()
	own := []sdk.Op{sdk.OpGet(p.Key)}
	for {
		r, err := c.Txn(ctx, sdk.Txn{If: []sdk.Cmp{p.isFirst()}, Then: own, Else: own})
		if err != nil {
			return err
		}
		kv, _ := r.Results[0].Get.First()
		if kv.CreateRevision != p.Rev || w.counted != 0 && kv.ModRevision != w.counted {
			return nil
		}
		t := sdk.Txn{If: []sdk.Cmp{sdk.CmpMod(p.Key, "=", kv.ModRevision)}, Then: []sdk.Op{sdk.OpDelete(p.Key)}}
		switch first := r.Succeeded; {
		case first && (!evenFirst || kv.Version > 1 || !w.mayDeleteFirst()):
			return nil
		case first:
		case p.cfg.Borrowed && kv.Version%2 == 0:
			w.counted, t.Then = kv.ModRevision, []sdk.Op{p.moveTo(kv.Lease)}
			if r, err = c.Txn(ctx, t); errors.Is(err, sdk.ErrNoSpace) && !evenFirst {
				// The store is too full for that write. Normally the sweeper would clean up later,
				// but it cannot act for a user who has lost permission. Delete the key now instead.
				t.Then = []sdk.Op{sdk.OpDelete(p.Key)}
				_, err = c.Txn(ctx, p.unlessFirst(t))
				return err
			} else if errors.Is(err, sdk.ErrNoSpace) || errors.Is(err, sdk.ErrLeaseNotFound) {
				return nil
			} else if err != nil || r.Succeeded {
				return err
			}
			w.counted = 0
			continue
		default:
			t = p.unlessFirst(t)
		}
		if r, err = c.Txn(ctx, t); err != nil || deleted(r) {
			return err
		}
	}
}

// mayDeleteFirst reports whether the waiter's key may be deleted even if it is first in the queue.
// This is allowed only for a short time after the call gave up waiting.
func (w *withdrawal) mayDeleteFirst() bool {
	window := turnWindow
	if w.place.front {
		window = cleanupTime
	}
	return !w.place.found && time.Since(w.begun) < window && !w.place.stalls.stalled()
}

// unlessFirst returns a transaction that runs t only if the waiter's key is not first in the queue.
func (p *Waiter) unlessFirst(t sdk.Txn) sdk.Txn {
	return sdk.Txn{If: []sdk.Cmp{p.isFirst()}, Else: []sdk.Op{sdk.OpTxn(t)}}
}

// deleted reports whether a transaction, or one nested in it, ran a deletion as its only operation.
func deleted(r sdk.TxnResult) bool {
	if len(r.Results) != 1 {
		return false
	}
	return r.Results[0].Delete != nil || r.Results[0].Txn != nil && deleted(*r.Results[0].Txn)
}
