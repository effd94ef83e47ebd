package etcdrecipes

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

const (
	lockClients = 50 // more contenders than this share clients
	lockTTL     = 10 // in seconds; the default of Muster's sessions
)

// A lockLoad is a number of contenders that take one lock in a loop.
type lockLoad struct {
	library    string // "muster" or "etcd"
	call       string // "do" or "mutex"
	contenders int
	endpoints  []string // assigned to clients round-robin
	profile    string   // file for a CPU profile, or ""
}

// A turn acquires the lock, calls work and releases the lock.
type turn func(ctx context.Context, work func()) error

// A lockClient is a connection of either library.
type lockClient interface {
	io.Closer
	// do returns a turn that needs no session from its caller.
	do(name string) turn
	// mutex returns a turn on a new session, which lasts as long as the client.
	mutex(ctx context.Context, name string) (turn, error)
}

type musterClient struct{ *sdk.Client }

func (c musterClient) do(name string) turn {
	return func(ctx context.Context, work func()) error {
		return lock.Do(ctx, c.Client, name, func(context.Context, *lock.Lock) error {
			work()
			return nil
		})
	}
}

func (c musterClient) mutex(ctx context.Context, name string) (turn, error) {
	s, err := sdk.NewSession(ctx, c.Client)
	if err != nil {
		return nil, err
	}
	m := lock.NewMutex(s, name)
	return func(ctx context.Context, work func()) error {
		held, err := m.Lock(ctx)
		if err != nil {
			return err
		}
		work()
		return held.Unlock(ctx)
	}, nil
}

type etcdClient struct{ *clientv3.Client }

// do opens a session for each call. Calls that shared one would not exclude each other.
func (c etcdClient) do(name string) turn {
	return func(ctx context.Context, work func()) error {
		s, err := concurrency.NewSession(c.Client, concurrency.WithTTL(lockTTL))
		if err != nil {
			return err
		}
		return errors.Join(etcdTurn(s, name)(ctx, work), s.Close())
	}
}

func (c etcdClient) mutex(_ context.Context, name string) (turn, error) {
	s, err := concurrency.NewSession(c.Client, concurrency.WithTTL(lockTTL))
	if err != nil {
		return nil, err
	}
	return etcdTurn(s, name), nil
}

func etcdTurn(s *concurrency.Session, name string) turn {
	m := concurrency.NewMutex(s, name)
	return func(ctx context.Context, work func()) error {
		if err := m.Lock(ctx); err != nil {
			return err
		}
		work()
		return m.Unlock(ctx)
	}
}

func (l lockLoad) dial(ctx context.Context, endpoint string) (lockClient, error) {
	switch l.library {
	case "muster":
		c, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{endpoint}})
		return musterClient{c}, err
	case "etcd":
		c, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
		return etcdClient{c}, err
	}
	return nil, fmt.Errorf("-library %q: use muster or etcd", l.library)
}

// run starts the contenders. Once each has had a turn, it answers each line of in with the number
// of turns so far. At the end of in, each contender finishes its turn, so that no key or waiter is
// left to burden the next load.
func (l lockLoad) run(ctx context.Context, in io.Reader, out io.Writer) error {
	if l.call != "do" && l.call != "mutex" || l.contenders < 1 {
		return errors.New("-lock must be do or mutex, and -contenders must be positive")
	}
	var clients []lockClient
	for i := range min(l.contenders, lockClients) {
		c, err := l.dial(ctx, l.endpoints[i%len(l.endpoints)])
		if err != nil {
			return err
		}
		defer c.Close()
		clients = append(clients, c)
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var turns, holders atomic.Int64
	work := func() {
		if holders.Add(1) > 1 {
			fail(errors.New("the lock had two holders"))
		}
		turns.Add(1)
		holders.Add(-1)
	}
	name := fmt.Sprintf("bench/lock-%x", time.Now().UnixNano())
	var warm, running sync.WaitGroup
	var stop atomic.Bool
	for i := range l.contenders {
		warm.Add(1)
		running.Go(func() {
			c := clients[i%len(clients)]
			take, err := c.do(name), error(nil)
			if l.call == "mutex" {
				take, err = c.mutex(ctx, name)
			}
			if err == nil {
				err = take(ctx, work)
			}
			warm.Done()
			for err == nil && !stop.Load() {
				err = take(ctx, work)
			}
			if err != nil {
				fail(err)
			}
		})
	}
	warm.Wait()
	err := l.report(ctx, in, out, &turns)
	stop.Store(true)
	running.Wait()
	return errors.Join(err, context.Cause(ctx))
}

func (l lockLoad) report(ctx context.Context, in io.Reader, out io.Writer, turns *atomic.Int64) error {
	if l.profile != "" {
		f, err := os.Create(l.profile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	lines := bufio.NewScanner(in)
	for lines.Scan() && ctx.Err() == nil {
		fmt.Fprintln(out, turns.Load())
	}
	return lines.Err()
}

func TestEveryContenderGetsTheLock(t *testing.T) {
	endpoints := mustertest.Start(t, 1).Endpoints()
	for _, library := range []string{"muster", "etcd"} {
		for _, call := range []string{"do", "mutex"} {
			l := lockLoad{library: library, call: call, contenders: 3, endpoints: endpoints}
			var out strings.Builder
			err := l.run(t.Context(), strings.NewReader("\n"), &out)
			var turns int
			fmt.Sscan(out.String(), &turns)
			if err != nil || turns < l.contenders {
				t.Errorf("%s, %s: %d turns, %v; want at least %d", library, call, turns, err, l.contenders)
			}
		}
	}
}
