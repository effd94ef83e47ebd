package election

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"

	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
)

// errStartOver makes a waitqueue.Task campaign again on a new session. The old session will not do,
// because a key may be named after it, and a delayed deletion of that key would remove the new one.
var errStartOver = fmt.Errorf("%w: the candidate has left the queue", ErrNotLeader)

// A candidacy knows whether the candidate of one call of Run is drained.
//
// A drained candidate is in the election only while it is alone there. It leaves once another could
// lead, and returns only to an empty queue. So every waiter is undrained, a sole candidate keeps
// leading, and drained candidates do not take turns.
type candidacy struct {
	ctx     context.Context // ends the watches
	stop    context.CancelFunc
	watches sync.WaitGroup

	mu struct {
		sync.Mutex
		drains  map[string]*followedDrain // by key
		drained bool
		// current ends when drained changes.
		current context.Context
		expire  context.CancelFunc
	}
}

type followedDrain struct {
	term    int64 // the revision of the last leadership that named it; 0 if an option did
	drained bool
	stop    context.CancelFunc
	read    chan struct{} // closed at the first report
}

func newCandidacy(ctx context.Context) *candidacy {
	c := new(candidacy)
	c.ctx, c.stop = context.WithCancel(ctx)
	c.mu.drains = map[string]*followedDrain{}
	c.mu.current, c.mu.expire = context.WithCancel(c.ctx)
	return c
}

func (c *candidacy) close() {
	c.mu.Lock() // so that follow starts no watch afterwards
	c.stop()
	c.mu.Unlock()
	c.watches.Wait()
}

// follow watches the drains, and forgets those that only earlier terms have named. It returns a
// channel for each drain, which is closed when its state is known.
func (c *candidacy) follow(term int64, drains []hold.Drain) (read []chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return nil
	}

	for _, drain := range drains {
		f := c.mu.drains[drain.Key]
		if f == nil {
			f = c.watch(drain)
			c.mu.drains[drain.Key], f.term = f, term
		} else if f.term != 0 {
			f.term = term
		}
		read = append(read, f.read)
	}
	maps.DeleteFunc(c.mu.drains, func(_ string, f *followedDrain) bool {
		outdated := f.term != 0 && f.term < term
		if outdated {
			f.stop()
		}
		return outdated
	})
	c.updateLocked()
	return read
}

func (c *candidacy) watch(drain hold.Drain) *followedDrain {
	ctx, stop := context.WithCancel(c.ctx)
	f := &followedDrain{stop: stop, read: make(chan struct{})}
	markRead := sync.OnceFunc(func() { close(f.read) })
	c.watches.Go(func() {
		defer markRead()
		drain.Watch(ctx, func(drained bool) {
			c.mu.Lock()
			defer c.mu.Unlock()
			f.drained = drained
			c.updateLocked()
			markRead()
		})
	})
	return f
}

func (c *candidacy) updateLocked() {
	drained := false
	for _, f := range c.mu.drains {
		drained = drained || f.drained
	}
	if drained != c.mu.drained {
		c.mu.expire()
		c.mu.drained = drained
		c.mu.current, c.mu.expire = context.WithCancel(c.ctx)
	}
}

// state reports whether the candidate is drained, and returns a child of ctx that ends when that
// changes.
func (c *candidacy) state(ctx context.Context) (drained bool, while context.Context, cancel context.CancelFunc) {
	c.mu.Lock()
	defer c.mu.Unlock()
	while, cancel = waitqueue.JoinContext(ctx, c.mu.current)
	return c.mu.drained, while, cancel
}

// enter is like waitqueue.Enter, but a drained candidate waits outside the queue.
func (c *candidacy) enter(ctx context.Context, cfg waitqueue.Config) (*waitqueue.Waiter, error) {
	drained, while, cancel := c.state(ctx)
	defer cancel()
	enter := waitqueue.Enter
	if drained {
		enter = waitqueue.EnterWhenEmpty
	}

	w, err := enter(while, cfg)
	if err != nil && ctx.Err() == nil && (while.Err() != nil || errors.Is(err, waitqueue.ErrTaken)) {
		return nil, errStartOver
	}
	return w, err
}

// awaitSuccessor blocks until the leader h is drained and a candidate is next in the queue. It
// returns false if ctx ends first.
func (c *candidacy) awaitSuccessor(ctx context.Context, h *waitqueue.Held) bool {
	for ctx.Err() == nil {
		drained, while, cancel := c.state(ctx)
		found := drained && h.AwaitSuccessor(while) == nil // if the queue cannot be read, the leader stays
		if !found {
			<-while.Done()
		}
		cancel()
		if found {
			return true
		}
	}
	return false
}

// lead calls the function work, and ends the leadership if it has to yield. The key stays until the
// session is closed, so the successor starts only after work has returned.
func (c *candidacy) lead(
	ctx context.Context, h *waitqueue.Held, work func(context.Context, *Leadership) error,
) (yielded bool, err error) {
	watching, cancel := context.WithCancel(ctx)
	result := make(chan bool)
	go func() {
		yield := c.awaitSuccessor(watching, h) && watching.Err() == nil && h.Err() == nil
		if yield {
			h.End()
		}
		result <- yield
	}()
	defer func() {
		cancel()
		yielded = <-result
	}()

	//nolint:contextcheck // the watches outlast the leadership
	follow := func(drains []hold.Drain) { c.follow(h.Token().Revision, drains) }
	return false, work(ctx, &Leadership{h, context.WithValue(h.Context(), hold.FollowerKey{}, follow)})
}
