// Package permitqueue assigns a semaphore's permits to the keys of a wait queue. Package semaphore,
// which describes the keys and the rules, shares it with the HTTP API.
package permitqueue

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// Package semaphore exports and documents these errors.
var (
	ErrBusy     = errors.New("semaphore: no permits left")
	ErrLimit    = errors.New("semaphore: wrong limit")
	ErrNotHeld  = waitqueue.NewLostError("semaphore: permits are no longer held")
	ErrReleased = errors.New("semaphore: permits released")
)

var errorSet = waitqueue.ErrorSet{Recipe: "semaphore", Lost: ErrNotHeld, Left: ErrReleased, UsesName: true}

// A Semaphore is a named pool of permits.
type Semaphore struct {
	// Remote is set by a server that waits for a remote caller; see [waitqueue.Config].
	Remote bool

	session *sdk.Session
	name    string // the key that stores the limit
	prefix  string // prefix of the wait queue
	limit   int
}

// New returns the semaphore with the given name. A limit of 0 means the stored one.
func New(s *sdk.Session, name string, limit int) Semaphore {
	name = strings.TrimSuffix(name, "/")
	return Semaphore{session: s, name: name, prefix: name + "/", limit: limit}
}

// Acquire acquires n permits at once. Unless block is set, it returns [ErrBusy] instead of waiting.
func (s *Semaphore) Acquire(ctx context.Context, n int, block bool) (*waitqueue.Held, error) {
	if n < 1 || s.limit < 0 {
		return nil, fmt.Errorf("%w: %s: cannot request %d permits with a limit of %d; request at least one",
			ErrLimit, s.name, n, s.limit)
	}
	value := []byte(strconv.Itoa(n))
	p, err := waitqueue.Enter(ctx, waitqueue.Config{
		Session: s.session, Prefix: s.prefix, Value: value, NoWait: !block, Park: true, Remote: s.Remote,
		Wait: func(ctx context.Context, p *waitqueue.Waiter) error { return s.wait(ctx, p, value, n, block) },
	})
	if errors.Is(err, waitqueue.ErrTaken) {
		return nil, fmt.Errorf("%w: %s", ErrBusy, s.name)
	}
	return errorSet.Hold(p, err, s.name, 0)
}

func (s *Semaphore) wait(ctx context.Context, p *waitqueue.Waiter, value []byte, n int, block bool) error {
	c := s.session.Client()
	replaced := false // the limit may have been deleted and stored again while the predecessor was queued
	for first := true; ; first = false {
		v, err := s.readView(ctx, p, n)
		if err != nil {
			return err
		}
		if first && s.limit != 0 && v.limit != s.limit && !v.resized {
			return fmt.Errorf("%w: the stored limit is %d, but this client specified %d; "+
				"use the same limit in all clients, or change the key %q", ErrLimit, v.limit, s.limit, s.name)
		}
		switch {
		case n > v.limit:
			return fmt.Errorf("%w: %d permits were requested, but the limit is %d", ErrLimit, n, v.limit)
		case v.served && first && v.last:
			return nil
		case v.served:
			// Rewrite the key to wake the next waiter, which may be watching it.
			return p.Update(ctx, value)
		case !block:
			return waitqueue.ErrTaken
		}
		err = p.Block(ctx, func(ctx context.Context) error {
			ahead := await.For(c, v.ahead, v.rev, nil)
			switch {
			case v.next || v.early != 0 && replaced:
				return waitqueue.AwaitNamedEvent(ctx, c, s.name, v.rev, s.mayFreePermits)
			case v.early == 0:
				return ahead(ctx)
			}
			return await.First(ctx, ahead, func(ctx context.Context) error {
				err := await.Event(ctx, c, s.name, v.early, nil, sdk.WithFilterPut())
				replaced = err == nil
				return err
			})
		})
		if err != nil {
			return &waitqueue.Blocked{Key: v.ahead, Err: err}
		}
	}
}

func (s *Semaphore) mayFreePermits(e sdk.Event) bool {
	return e.KV.Key == s.name || e.Type == sdk.Delete && strings.HasPrefix(e.KV.Key, s.prefix)
}

// view is the state of a waiter at one revision.
type view struct {
	limit  int
	served bool // the waiter holds its permits
	// The field next is set if the waiter is first among those still waiting. That is the case if
	// every earlier key holds its permits, or may have got them under an earlier limit.
	next    bool
	last    bool   // the waiter has no successor
	resized bool   // the limit was changed after the waiter joined
	ahead   string // key of the waiter's predecessor
	// early is the predecessor's create revision if it joined before the limit was first stored, as
	// everyone does in a burst on a new semaphore. It can hold permits under an earlier limit only if
	// the limit's history shows a deletion since then.
	early int64
	rev   int64
}

// readView reads the limit and the wait queue at one revision.
func (s *Semaphore) readView(ctx context.Context, p *waitqueue.Waiter, n int) (view, error) {
	for window := max(s.limit, 8); ; {
		r, err := p.Read(ctx, sdk.Txn{Then: []sdk.Op{
			sdk.OpGet(s.name),
			sdk.OpGet(p.Key, sdk.WithKeysOnly()),
			sdk.OpGet(s.prefix, sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, sdk.Ascending),
				sdk.WithLimit(int64(window))),
			sdk.OpGet(s.prefix, sdk.WithPrefix(), sdk.WithMaxCreateRev(p.Rev-1),
				sdk.WithSort(sdk.SortByCreate, sdk.Descending), sdk.WithLimit(1)),
		}})
		if err != nil {
			return view{}, err
		}
		stored, ok := r.Results[0].Get.First()
		if !ok {
			if err := s.storeLimit(ctx); err != nil {
				return view{}, err
			}
			continue
		}
		v := view{rev: r.Header.Revision, resized: stored.Version > 1 && stored.ModRevision > p.Rev}
		if v.limit, err = parsePermits(stored); err != nil {
			return view{}, err
		}
		if v.limit > window {
			// Read as many keys as there are permits. Each holder has at least one permit, so those
			// keys include all holders.
			window = v.limit
			continue
		}
		if len(r.Results[1].Get.KVs) == 0 {
			return view{}, waitqueue.ErrGone
		}
		if ahead, ok := r.Results[3].Get.First(); ok {
			v.follow(ahead, stored)
		}
		front := r.Results[2].Get
		v.last = !front.More && front.KVs[len(front.KVs)-1].Key == p.Key
		return v, v.serve(front.KVs, p.Key, n)
	}
}

// follow records the waiter's predecessor. A waiter normally sleeps until its predecessor gets its
// permits and signals that by rewriting its own key. That signal never comes from a key without a
// lease, which no client owns, or from one that got its permits under an earlier limit.
func (v *view) follow(ahead, limit sdk.KV) {
	v.ahead = ahead.Key
	parked := waitqueue.SessionLease(ahead) != ahead.Lease
	switch {
	case ahead.Lease == 0:
		v.next = true
	case parked || ahead.CreateRevision >= limit.ModRevision:
	case limit.Version == 1:
		v.early = ahead.CreateRevision
	default:
		v.next = true
	}
}

// serve determines whether the caller's key gets its permits. It assigns permits to the keys in
// order of arrival. A key without a lease counts as a permanent holder; an example is the key that
// stores the limit of a nested semaphore. Such keys cause an error only if they leave too few
// permits for this request.
func (v *view) serve(front []sdk.KV, own string, want int) error {
	left, attainable := v.limit, v.limit
	for _, kv := range front {
		n, err := parsePermits(kv)
		if err != nil && left >= 0 {
			return err
		}
		left -= n
		if kv.Key == own {
			v.served = left >= 0
			return nil
		}
		v.next = v.next || left >= 0 && kv.Key == v.ahead
		if kv.Lease == 0 {
			if attainable -= n; attainable < want && want <= v.limit {
				return waitqueue.CheckLeased(kv)
			}
		}
	}
	return nil
}

func parsePermits(kv sdk.KV) (int, error) {
	n, err := strconv.Atoi(strings.TrimSpace(string(kv.Value)))
	if err != nil || n < 1 {
		return 0, fmt.Errorf("%w: %q holds %q, which is not a number of permits; "+
			"use another name, or correct the key if it is this semaphore's limit",
			waitqueue.ErrUnrelated, kv.Key, kv.Value)
	}
	return n, nil
}

func (s *Semaphore) storeLimit(ctx context.Context) error {
	if s.limit == 0 {
		return fmt.Errorf("%w: no limit was specified for the semaphore, and none is stored in the cluster; "+
			"specify a limit, or store the number of permits in the key %q", ErrLimit, s.name)
	}
	_, err := s.session.Client().Txn(ctx, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(s.name, "=", 0)},
		Then: []sdk.Op{sdk.OpPut(s.name, []byte(strconv.Itoa(s.limit)))},
	})
	if sdk.IsTransient(err) {
		// Ignore the error: the caller reads the limit again and finds out whether it was stored.
		return nil
	}
	return err
}
