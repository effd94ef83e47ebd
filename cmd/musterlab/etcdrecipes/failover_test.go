package etcdrecipes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/stats"

	"github.com/musterhq/muster/internal/base/retry"
)

// A failoverLoad is the clients of one round of `musterlab compare-failover`. Each member has a
// writer. Each member but the last, which will fail, also has a reader and a locker.
type failoverLoad struct {
	endpoints       []string
	prefix          string // of all keys
	period, timeout time.Duration
}

// A call is one line of the load's output. musterlab's type of the same name describes the fields.
type call struct {
	Operation, Key string
	Member         int
	Began, Ended   time.Time
	Error          string
	Unknown        bool
}

// run prints each call when it ends. At the end of in, each client finishes its call, so that
// stopping the load causes no unknown outcome.
func (l failoverLoad) run(ctx context.Context, in io.Reader, out io.Writer) error {
	if l.period <= 0 || l.timeout <= 0 {
		return errors.New("-period and -timeout must be positive")
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		io.Copy(io.Discard, in)
		stop()
	}()

	var mu sync.Mutex
	report := func(c call) {
		mu.Lock()
		defer mu.Unlock()
		json.NewEncoder(out).Encode(c)
	}

	clients, running := errgroup.WithContext(running)
	for member := range l.endpoints {
		for _, operation := range []string{"write", "read", "lock"} {
			if operation == "write" || member < len(l.endpoints)-1 {
				clients.Go(func() error { return l.runClient(running, operation, member, report) })
			}
		}
	}
	return clients.Wait()
}

// runClient repeats an operation on its own connection until running ends.
func (l failoverLoad) runClient(running context.Context, operation string, member int, report func(call)) error {
	client, err := l.dial(member)
	if err != nil {
		return err
	}
	defer client.Close()

	name := fmt.Sprintf("%s%s/%d", l.prefix, operation, member)
	var lock turn
	if operation == "lock" {
		session, err := concurrency.NewSession(client)
		if err != nil {
			return err
		}
		defer session.Close()
		lock = etcdTurn(session, name)
	}

	// The clients start at random times, so that their calls do not arrive together.
	for n, wait := 0, rand.N(l.period); retry.Sleep(running, wait); n++ {
		c := call{Operation: operation, Member: member, Began: time.Now()}
		var sent atomic.Bool
		ctx := context.WithValue(context.WithoutCancel(running), sendRecorder{}, &sent)
		ctx, cancel := context.WithTimeout(ctx, l.timeout)
		switch operation {
		case "write":
			c.Key = fmt.Sprint(name, "/", n)
			_, err = client.Put(ctx, c.Key, "value")
		case "read":
			_, err = client.Get(ctx, name)
		case "lock":
			err = lock(ctx, func() {})
		}
		cancel()

		c.Ended = time.Now()
		if err != nil {
			c.Error, c.Unknown = err.Error(), outcomeUnknown(err, sent.Load())
		}
		report(c)
		wait = l.period - time.Since(c.Began)
	}
	return nil
}

// dial connects to one member. The client reconnects sooner than gRPC's default of a second, so
// that the failed member's writer does not prolong the round.
func (l failoverLoad) dial(member int) (*clientv3.Client, error) {
	const redial = 50 * time.Millisecond
	return clientv3.New(clientv3.Config{
		Endpoints: l.endpoints[member : member+1],
		Logger:    zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithStatsHandler(sendRecorder{}),
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff:           backoff.Config{BaseDelay: redial, Multiplier: 1, MaxDelay: redial},
				MinConnectTimeout: l.timeout,
			}),
		},
	})
}

// outcomeUnknown reports whether a write that failed with err may have been applied.
func outcomeUnknown(err error, sent bool) bool {
	return sent && !errors.Is(err, rpctypes.ErrNoLeader) && !errors.Is(err, rpctypes.ErrTooManyRequests)
}

// A sendRecorder notes that a call's request was sent, in the flag that the call's context holds
// under the key sendRecorder{}. The error alone does not tell a call that timed out while it waited
// for a connection from one that got no answer.
type sendRecorder struct{}

func (sendRecorder) HandleRPC(ctx context.Context, s stats.RPCStats) {
	sent, recorded := ctx.Value(sendRecorder{}).(*atomic.Bool)
	if _, isRequest := s.(*stats.OutHeader); isRequest && recorded {
		sent.Store(true)
	}
}

func (sendRecorder) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }

func (sendRecorder) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (sendRecorder) HandleConn(context.Context, stats.ConnStats)                       {}

func TestOnlySentWritesThatWereNotRefusedHaveAnUnknownOutcome(t *testing.T) {
	for _, tc := range []struct {
		err        error
		sent, want bool
	}{
		{context.DeadlineExceeded, true, true},
		{context.DeadlineExceeded, false, false},
		{rpctypes.ErrTimeoutDueToLeaderFail, true, true},
		{rpctypes.ErrLeaderChanged, true, true},
		{rpctypes.ErrNoLeader, true, false},
		{rpctypes.ErrTooManyRequests, true, false},
	} {
		if got := outcomeUnknown(tc.err, tc.sent); got != tc.want {
			t.Errorf("outcomeUnknown(%v, %v) = %v, want %v", tc.err, tc.sent, got, tc.want)
		}
	}
}
