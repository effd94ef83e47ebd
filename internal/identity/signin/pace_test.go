package signin

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/base/retry"
)

const hashTime = 85 * time.Millisecond

// queueModel models a member's hashing slot in virtual time, in which bcrypt itself takes no time.
type queueModel struct {
	pb.AuthClient
	mu     sync.Mutex
	free   time.Time // when the queue will be empty
	hashes int
}

func (m *queueModel) Authenticate(ctx context.Context, _ *pb.AuthenticateRequest, opts ...grpc.CallOption) (*pb.AuthenticateResponse, error) {
	deadline, _ := ctx.Deadline()
	m.mu.Lock()
	// The SDK gives an attempt half of its time, of which the member reserves a quarter.
	wait, budget := max(time.Until(m.free), 0), time.Until(deadline)*3/8
	if wait > 0 && wait+hashTime > budget {
		m.mu.Unlock()
		*opts[0].(grpc.TrailerCallOption).TrailerAddr = metadata.Pairs(RetryKey, strconv.FormatInt(wait.Milliseconds(), 10))
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}
	m.free, m.hashes = time.Now().Add(wait+hashTime), m.hashes+1
	m.mu.Unlock()
	retry.Sleep(ctx, wait+hashTime)
	return nil, ctx.Err()
}

// The hosts start together and retry within each deadline, so their calls stay in step.
func TestAColdFleetLogsInAtNearlyTheHashingRate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const hosts, timeout = 1000, 3 * time.Second
		m, began := new(queueModel), time.Now()
		var fleet sync.WaitGroup
		for range hosts {
			fleet.Go(func() {
				for a, done := NewAccount(), false; !done; {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					for done = logInAt(ctx, m, a) == nil; !done && retry.Sleep(ctx, 200*time.Millisecond); {
						done = logInAt(ctx, m, a) == nil
					}
					cancel()
				}
			})
		}
		fleet.Wait()
		took := time.Since(began)
		if took > hosts*hashTime*13/10 || m.hashes > hosts*106/100 {
			t.Errorf("%d hosts took %v and %d hashes", hosts, took, m.hashes)
		}
	})
}

func TestATimeoutAtABusyMemberIsNotBlamedOnThePassword(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := NewAccount()
		var probes atomic.Int32
		logIn := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			return a.LogIn(ctx, Login{
				Done: func() bool { return false }, Password: func() string { return "right" },
				Authenticate: func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() },
				Status: func(context.Context) (*pb.AuthStatusResponse, error) {
					probes.Add(1)
					return new(pb.AuthStatusResponse), nil
				},
			})
		}
		a.deferLogins("1000")
		if err := logIn(); !errors.Is(err, ErrBusy) || probes.Load() > 0 {
			t.Errorf("after a deferral: got %v and %d probes; want ErrBusy and none", err, probes.Load())
		}
		retry.Sleep(t.Context(), maxPause)
		if err := logIn(); !errors.Is(err, ErrDelayed) {
			t.Errorf("long after a deferral: got %v; want ErrDelayed", err)
		}
	})
}
