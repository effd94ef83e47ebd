package waitqueue

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// sweepRetry is how long a server waits before it tries again after it was denied access to the
// marks.
const sweepRetry = time.Minute

// laneFlag starts the name of a mark whose key is in slashLane. The key alone does not show that
// its queue is NAME/ and not NAME//.
const laneFlag = "+"

// sweepers maps the client of each running [SweepFor] to its *sweeper.
var sweepers sync.Map

// Users lets a server write and delete marks with the permissions of its callers. With the zero
// value, the server uses its own permissions.
type Users struct {
	// Of returns the user who makes the call, or "" if authentication is disabled.
	Of func(context.Context) string
	// As returns a context whose requests are made as the given user. It is also called with the
	// user root, in order to delete the key of a waiting call that has lost its permission.
	As func(ctx context.Context, user string) context.Context
}

type sweeper struct {
	ctx     context.Context // has the server's own credentials
	users   Users
	backlog backlog
}

// SweepFor deletes the shared keys of waiters whose servers have died, until ctx ends. While it
// runs, each waiting call that uses c and sets Config.Borrowed writes a mark for its key; see
// [keyspace.WaiterMarks]. SweepFor does nothing while the credentials of c and ctx do not allow
// reading the marks.
func SweepFor(ctx context.Context, c *sdk.Client, users Users) {
	s := &sweeper{ctx: ctx, users: users}
	s.backlog.handle = func(m keyspace.Mark) {
		if ctx.Err() == nil {
			_, _ = outcome.Retry(ctx, func() (bool, error) { return s.removeUnmarked(ctx, c, m) })
		}
	}
	defer s.backlog.workers.Wait()
	defer sweepers.Delete(c)
	for {
		// Register the sweeper first, so that calls write marks while the watch is being
		// established.
		sweepers.Store(c, s)
		delay := renewInterval
		if err := s.sweep(ctx, c); !sdk.IsTransient(err) && !errors.Is(err, sdk.ErrCompacted) {
			sweepers.Delete(c)
			delay = sweepRetry
		}
		if !retry.Sleep(ctx, delay) {
			return
		}
	}
}

func (s *sweeper) sweep(ctx context.Context, c *sdk.Client) error {
	for b, err := range c.Watch(ctx, keyspace.WaiterMarks, sdk.WithPrefix(), sdk.WithFilterPut()) {
		if err != nil {
			return err
		}
		for _, e := range b.Events {
			if m, ok := keyspace.ParseMark(e.KV.Key); ok {
				s.backlog.add(m)
			}
		}
	}
	return nil
}

// asRoot returns a context with root's permissions, if c belongs to a server that acts for users.
func asRoot(ctx context.Context, c *sdk.Client) (context.Context, bool) {
	running, ok := sweepers.Load(c)
	if !ok || running.(*sweeper).users.As == nil {
		return nil, false
	}
	return running.(*sweeper).users.As(ctx, "root"), true
}

func (p *Waiter) marks() string { return fmt.Sprintf("%s%d/%s/", keyspace.WaiterMarks, p.Rev, p.Key) }

// signer returns a context that acts as the user who wrote the mark m. If the mark does not name a
// user, signer returns ctx.
func (s *sweeper) signer(ctx context.Context, c *sdk.Client, m keyspace.Mark) (context.Context, error) {
	history, user, signed := m.Signer()
	if !signed || s.users.As == nil {
		return ctx, nil
	}
	// An idle client does not know the history ID until its next response, so make a request.
	if c.History() == "" {
		if _, err := c.Get(ctx, keyspace.WaiterMarks); err != nil {
			return nil, err
		}
	}
	if history == "" || history != c.History() {
		return nil, fmt.Errorf("cannot verify that key %q was created after the cluster was last restored: its recorded history ID is missing or out of date", m.Key)
	}
	return s.users.As(ctx, user), nil
}

// removeUnmarked is called after the mark m was deleted, and deletes the waiter's key that m
// referred to. It keeps the key if another mark refers to it. It also keeps a key that is first in
// its queue, because that key may be held.
func (s *sweeper) removeUnmarked(ctx context.Context, c *sdk.Client, m keyspace.Mark) (bool, error) {
	key := m.Key
	p := &Waiter{cfg: Config{Prefix: key[:strings.LastIndexByte(key, '/')+1]}, Key: key, Rev: m.Revision}
	if strings.HasPrefix(m.Name, laneFlag) {
		p.cfg.Prefix = strings.TrimSuffix(p.cfg.Prefix, slashLane)
	}
	if !strings.HasSuffix(p.cfg.Prefix, "/") {
		return false, fmt.Errorf("key %q is not in a wait queue", key)
	}
	ctx, err := s.signer(ctx, c, m)
	if err != nil {
		return false, err
	}
	abandoned := sdk.Txn{If: append(p.Guard(), sdk.CmpCreate(p.marks(), "=", 0).WithPrefix())}
	// A mark is usually deleted because its key has reached the front of the queue, and the key
	// must then stay. Check for that case with a read, which is cheaper than a write.
	abandoned.Then = []sdk.Op{sdk.OpGet(key, sdk.WithKeysOnly())}
	r, err := c.Txn(ctx, p.unlessFirst(abandoned))
	if err != nil || r.Succeeded || !r.Results[0].Txn.Succeeded {
		return false, err
	}
	abandoned.Then = []sdk.Op{sdk.OpDelete(key)}
	r, err = c.Txn(ctx, p.unlessFirst(abandoned))
	return deleted(r), err
}

type marking struct {
	key    string
	lease  *shortLease
	leases []int64 // all leases that the mark may have been attached to
	set    bool    // the mark has been written with the current lease
}

// mark makes one attempt to write this call's mark. A mark is a key on a short lease, and shows
// that the call is still waiting. The method returns that lease, or nil if no mark is written for
// this waiter.
func (p *Waiter) mark(ctx context.Context) (*shortLease, error) {
	c, m := p.cfg.Session.Client(), &p.marking
	running, ok := sweepers.Load(c)
	if !ok || len(p.Key) > keyspace.MaxMarked {
		return nil, nil
	}
	s := running.(*sweeper)
	own, user := s.ctx, ""
	if s.users.Of != nil {
		user = s.users.Of(ctx)
	}
	if user != "" {
		if c.History() == "" {
			// Write no mark, because without a history ID it cannot be signed.
			return nil, nil
		}
		own = s.users.As(own, user) //nolint:contextcheck // the mark's lease outlives the call
	}
	own, cancel := context.WithTimeout(own, ParkTTL)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	err := p.putMark(own, user) //nolint:contextcheck // see above
	if isRefusal(err) {
		return nil, nil // the waiting call will get the same error from its own requests
	}
	return m.lease, err
}

func (p *Waiter) putMark(ctx context.Context, user string) (err error) {
	c, m := p.cfg.Session.Client(), &p.marking
	if m.lease != nil && m.lease.life.Err() != nil {
		m.lease.release()
		m.lease, m.set = nil, false
	}
	if m.set {
		return nil
	}
	if m.lease == nil {
		if m.lease, err = useShortLease(ctx, leaseUser{c, user}, false); err != nil {
			return err
		}
	}
	return replaceIfDenied(ctx, &m.lease, func() error { return p.writeMark(ctx, user) })
}

func (p *Waiter) writeMark(ctx context.Context, user string) error {
	c, m := p.cfg.Session.Client(), &p.marking
	t := sdk.Txn{If: p.Guard()}
	if m.key == "" {
		m.key = p.marks()
		if strings.HasPrefix(p.Key, p.cfg.Prefix+slashLane) {
			m.key += laneFlag
		}
		m.key += fmt.Sprintf("%016x", rand.Uint64())
		if user != "" {
			m.key += keyspace.MarkSignature(c.History(), user)
		}
	}
	if p.found && len(m.leases) == 0 {
		// This call found an existing key. If that key has no mark yet, its creator may still be
		// waiting without one. A mark added by this call would then let the sweeper delete the key
		// when the mark ends. So add a mark only if the key already has one.
		t.If = append(t.If, sdk.CmpCreate(p.marks(), ">", 0).WithPrefix())
	}
	t.Then = []sdk.Op{sdk.OpPut(m.key, nil, sdk.WithLease(m.lease.id))}
	r, err := c.Txn(ctx, t)
	if (r.Succeeded || err != nil && !isRefusal(err)) && !slices.Contains(m.leases, m.lease.id) {
		m.leases = append(m.leases, m.lease.id)
	}
	if errors.Is(err, sdk.ErrLeaseNotFound) {
		m.lease.retire()
	}
	m.set = err == nil && r.Succeeded
	return err
}

// unmark deletes the call's mark in the background. If that fails, the mark expires.
func (p *Waiter) unmark() {
	m := p.marking
	p.marking = marking{}
	if m.lease == nil {
		return
	}
	go func() {
		defer m.lease.release()
		if len(m.leases) == 0 {
			return
		}
		if _, err := m.lease.client.Delete(m.lease.base, m.key); err != nil {
			m.lease.retire()
		}
	}()
}
