package semaphore

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrBusy is TryAcquire's answer when it would have to wait.
	ErrBusy = errors.New("semaphore: no permits left")
	// ErrLimit: the semaphore's limit isn't what was expected.
	ErrLimit = errors.New("semaphore: wrong limit")
	// ErrNotHeld: the permits were held and aren't any more.
	ErrNotHeld = errors.New("semaphore: permits not held any more")
	// ErrReleased is the cause of a permit's context after Release.
	ErrReleased = errors.New("semaphore: permits released")
)

var words = waitqueue.Words{Recipe: "semaphore", Lost: ErrNotHeld, Left: ErrReleased, UsesName: true}

// Semaphore is a number of permits by name.
type Semaphore struct {
	session *sdk.Session
	name    string // the key of the limit
	prefix  string // the line
	limit   int
}

// New names a semaphore of so many permits, or of as many as are stored if limit is 0. Nothing is sent yet. A slash at the end
// of name makes no difference.
func New(s *sdk.Session, name string, limit int) *Semaphore {
	name = strings.TrimSuffix(name, "/")
	return &Semaphore{session: s, name: name, prefix: name + "/", limit: limit}
}

// Acquire waits for n permits and takes them all at once, first come first served. When ctx or the session ends first, it
// leaves the line and returns the reason. ErrLimit: there are not as many, or not as many as New was told.
func (s *Semaphore) Acquire(ctx context.Context, n int) (*Permit, error) {
	return s.enter(ctx, n, true)
}

// TryAcquire takes n permits if they are free and nobody waits, and returns ErrBusy otherwise.
func (s *Semaphore) TryAcquire(ctx context.Context, n int) (*Permit, error) {
	return s.enter(ctx, n, false)
}

func (s *Semaphore) enter(ctx context.Context, n int, patient bool) (*Permit, error) {
	if n < 1 || s.limit < 0 {
		return nil, fmt.Errorf("%w: %s: %d of %d permits; ask for at least one", ErrLimit, s.name, n, s.limit)
	}
	value := []byte(strconv.Itoa(n))
	p, err := waitqueue.Enter(ctx, waitqueue.Config{
		Session: s.session, Prefix: s.prefix, Value: value, NoWait: !patient, Park: true,
		Wait: func(ctx context.Context, p *waitqueue.Place) error { return s.wait(ctx, p, value, n, patient) },
	})
	if errors.Is(err, waitqueue.ErrTaken) {
		return nil, fmt.Errorf("%w: %s", ErrBusy, s.name)
	}
	h, err := words.Hold(p, err, s.name, 0)
	if err != nil {
		return nil, err
	}
	return &Permit{h}, nil
}

// wait returns once the place is served.
func (s *Semaphore) wait(ctx context.Context, p *waitqueue.Place, value []byte, n int, patient bool) error {
	for first := true; ; first = false {
		v, err := s.look(ctx, p, n)
		if err != nil {
			return err
		}
		if first && s.limit != 0 && v.limit != s.limit && !v.resized {
			return fmt.Errorf("%w: it is %d and not %d; name the same everywhere, or change the key %q", ErrLimit, v.limit, s.limit, s.name)
		}
		switch {
		case n > v.limit:
			return fmt.Errorf("%w: %d permits were asked for and there are %d", ErrLimit, n, v.limit)
		case v.served && first && v.last:
			return nil
		case v.served:
			// Who stands behind may have seen a waiter here: the change of its key says that it is one no more.
			return p.Update(ctx, value)
		case !patient:
			return waitqueue.ErrTaken
		}
		err = p.Block(ctx, func(ctx context.Context) error {
			if v.next {
				return waitqueue.UntilNamed(ctx, s.session.Client(), s.name, v.rev, s.matters)
			}
			return waitqueue.Until(ctx, s.session.Client(), v.ahead, v.rev, nil)
		})
		if err != nil {
			return &waitqueue.Blocked{Key: v.ahead, Err: err}
		}
	}
}

// matters tells what can serve the first waiter: somebody left, or the limit was changed.
func (s *Semaphore) matters(e sdk.Event) bool {
	return e.KV.Key == s.name || e.Type == sdk.Delete && strings.HasPrefix(e.KV.Key, s.prefix)
}

// view is how a place stands at a revision.
type view struct {
	limit   int
	served  bool   // the permits are its own
	next    bool   // everybody ahead is served, or may have been under an earlier limit
	last    bool   // nobody stands behind it
	resized bool   // the limit was changed after it entered
	ahead   string // the key right before it
	rev     int64
}

// look reads limit and line at one revision.
func (s *Semaphore) look(ctx context.Context, p *waitqueue.Place, n int) (view, error) {
	for window := max(s.limit, 8); ; {
		r, err := p.Read(ctx, sdk.Txn{Then: []sdk.Op{
			sdk.OpGet(s.name),
			sdk.OpGet(p.Key, sdk.WithKeysOnly()),
			sdk.OpGet(s.prefix, sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, sdk.Ascending), sdk.WithLimit(int64(window))),
			sdk.OpGet(s.prefix, sdk.WithPrefix(), sdk.WithMaxCreateRev(p.Rev-1), sdk.WithKeysOnly(),
				sdk.WithSort(sdk.SortByCreate, sdk.Descending), sdk.WithLimit(1)),
		}})
		if err != nil {
			return view{}, err
		}
		stored, ok := r.Results[0].Get.First()
		if !ok {
			if err := s.establish(ctx); err != nil {
				return view{}, err
			}
			continue
		}
		v := view{rev: r.Header.Revision, resized: stored.Version > 1 && stored.ModRevision > p.Rev}
		if v.limit, err = number(stored); err != nil {
			return view{}, err
		}
		if v.limit > window {
			window = v.limit // each of those served has at least one permit, so more aren't needed
			continue
		}
		if len(r.Results[1].Get.KVs) == 0 {
			return view{}, waitqueue.ErrGone
		}
		if ahead, ok := r.Results[3].Get.First(); ok {
			// A key without a lease has no owner who would rewrite it when it is served.
			v.ahead, v.next = ahead.Key, ahead.CreateRevision < stored.ModRevision || ahead.Lease == 0
		}
		front := r.Results[2].Get
		v.last = !front.More && front.KVs[len(front.KVs)-1].Key == p.Key
		return v, v.serve(front.KVs, p.Key, n)
	}
}

// serve gives the permits out, in order of arrival, and sees who gets some.
// A key without a lease, such as the limit of a nested semaphore, counts as a holder that never
// leaves. It is an error only if such keys leave too few permits for this request.
func (v *view) serve(front []sdk.KV, own string, want int) error {
	left, attainable := v.limit, v.limit
	for _, kv := range front {
		n, err := number(kv)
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

func number(kv sdk.KV) (int, error) {
	n, err := strconv.Atoi(string(kv.Value))
	if err != nil || n < 1 {
		return 0, fmt.Errorf("key %q holds %q, which is no number of permits; delete it", kv.Key, kv.Value)
	}
	return n, nil
}

// establish stores the limit unless there is one.
func (s *Semaphore) establish(ctx context.Context) error {
	if s.limit == 0 {
		return fmt.Errorf("%w: none is stored; name one, or put the key %q", ErrLimit, s.name)
	}
	_, err := s.session.Client().Txn(ctx, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(s.name, "=", 0)},
		Then: []sdk.Op{sdk.OpPut(s.name, []byte(strconv.Itoa(s.limit)))},
	})
	if sdk.IsTransient(err) {
		return nil // the next look tells
	}
	return err
}

// Permit is what was acquired at once: one permit, or several.
type Permit struct{ held *waitqueue.Held }

// Context ends when the permits can no longer be relied on: at the session's local deadline, before the lease can end
// (cause sdk.ErrSessionLost), or with Release (cause ErrReleased). Work under it.
//
// It also ends, with cause ErrNotHeld, when the key is deleted. A lost permission to read the key
// ends it too, but may go unnoticed until the key changes.
func (p *Permit) Context() context.Context { return p.held.Context() }

// Token rises in the order in which permits were asked for. Its epoch is 0.
func (p *Permit) Token() sdk.Token { return p.held.Token() }

// Key is the own key in the store.
func (p *Permit) Key() string { return p.held.Key() }

// Guard gives the compares to put into a transaction's If, so that it does nothing once the permits are given back.
func (p *Permit) Guard() []sdk.Cmp { return p.held.Guard() }

// Verify asks the quorum whether the permits are still held: nil, ErrNotHeld, sdk.ErrSessionLost, or why it can't tell.
func (p *Permit) Verify(ctx context.Context) error { return p.held.Verify(ctx) }

// Release ends Context and gives the permits back, also if ctx has ended: then it waits for a second at most, and what is left
// goes on in the background until the session ends, which frees them, too. Calling it again is harmless, and tells what came
// of it.
func (p *Permit) Release(ctx context.Context) error { return p.held.Leave(ctx) }
