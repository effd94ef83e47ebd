package queue_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/client/dispatch"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// contextTokens is a token source that reads the token from the context. The same type is the key
// under which the context stores the token.
type contextTokens struct{}

func (k contextTokens) Token(ctx context.Context) (string, error) {
	token, _ := ctx.Value(k).(string)
	return token, nil
}

func (contextTokens) Refused(context.Context, string) bool { return false }

func TestCallsOfDifferentUsersShareNothing(t *testing.T) {
	for name, tokens := range map[string]sdk.TokenSource{"token source": contextTokens{}, "metadata": nil} {
		runAuthenticated(t, name, func(r *rig, m *membertest.Member) {
			as := func(user string) context.Context {
				login, err := pb.NewAuthClient(r.store.Conn()).Authenticate(r.Context(), &pb.AuthenticateRequest{Name: user, Password: membertest.Password})
				r.is(err, nil)
				if tokens == nil {
					return metadata.AppendToOutgoingContext(r.Context(), "token", login.GetToken())
				}
				return context.WithValue(r.Context(), contextTokens{}, login.GetToken())
			}
			c, err := sdk.Open(r.Context(), sdk.Config{Endpoints: []string{"member:1"}, Dial: m.Dial, Tokens: tokens})
			r.is(err, nil)
			defer c.Close()
			q, granted, stranger := queue.New(c, "q"), as("a"), as("b")
			// Repeat to cover both paths. At first the client merges concurrent puts, and later it
			// opens a dispatch stream.
			for range 20 {
				var wg sync.WaitGroup
				for range 3 {
					wg.Go(func() {
						_, err := q.Put(stranger, text("b"))
						r.is(err, sdk.ErrPermissionDenied)
					})
					wg.Go(func() {
						_, err := q.Put(granted, text("a"))
						r.is(err, nil)
					})
				}
				wg.Wait()
				pass(time.Millisecond)
			}
			r.equal(len(r.keys("q/ready/")), 60)
		})
	}
}

func TestBusyProducerReportsRevokedLogin(t *testing.T) {
	runAuthenticated(t, "deleted user", func(r *rig, m *membertest.Member) {
		q := queue.New(m.Login(r.T, "a"), "q")
		for range 30 {
			put(r.T, q, text("a"))
			pass(time.Millisecond)
		}
		_, err := pb.NewAuthClient(r.store.Conn()).UserDelete(r.Context(), &pb.AuthUserDeleteRequest{Name: "a"})
		r.is(err, nil)
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() {
				if _, err := q.Put(r.Context(), text("a")); !errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrUnknownOutcome) {
					r.Errorf("Put returned %v, want a definite refusal", err)
				}
			})
		}
		wg.Wait()
		r.equal(len(r.keys("q/ready/")), 30)
	})
}

// runAuthenticated runs a test with authentication enabled. User "a" may use the queue, and user
// "b" may not. The dispatch service writes as "a", and the rig's store client is logged in as root.
func runAuthenticated(t *testing.T, name string, test func(*rig, *membertest.Member)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var inner atomic.Pointer[sdk.Client]
			m := membertest.Open(t, func(r grpc.ServiceRegistrar) {
				dispatch.Register(r, dispatch.Config{
					Client: func(context.Context) (*sdk.Client, error) { return inner.Load(), nil },
					Caller: func(context.Context) any { return nil },
				})
			})
			root := m.EnableAuth(t, "a", "b")
			membertest.Grant(t, root, "a", authpb.READWRITE, "q/")
			inner.Store(m.Login(t, "a"))
			test(&rig{T: t, store: root}, m)
		})
	})
}
