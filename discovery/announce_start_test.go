package discovery_test

import (
	"context"
	"errors"
	"path"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// A fault decides whether a call is sent, and with which error it ends.
type fault func(ctx context.Context, send func() error) error

func failWith(err error) fault { return func(context.Context, func() error) error { return err } }

// openFaulty returns a client of m whose calls of the given methods have faults for the time d.
func openFaulty(t *testing.T, m *membertest.Member, d time.Duration, faults map[string]fault) *sdk.Client {
	end := time.Now().Add(d)
	intercept := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		send := func() error { return next(ctx, method, req, reply, cc, opts...) }
		if f := faults[path.Base(method)]; f != nil && time.Now().Before(end) {
			return f(ctx, send)
		}
		return send()
	}
	c, err := sdk.Open(t.Context(), sdk.Config{
		Endpoints: []string{"127.0.0.1:1"}, Dial: m.Dial,
		Internal: clientinfo.Options{Dial: []grpc.DialOption{grpc.WithChainUnaryInterceptor(intercept)}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func TestAnnounceSurvivesTransientErrorsAtStartUp(t *testing.T) {
	noLeader := failWith(rpctypes.ErrGRPCNoLeader)
	for name, faults := range map[string]map[string]fault{
		"no leader for the lease": {"LeaseGrant": noLeader},
		"no leader for the write": {"Txn": noLeader},
		"no leader for the read":  {"Range": noLeader},
		"member down":             {"LeaseGrant": failWith(rpctypes.ErrGRPCStopped)},
		"overload":                {"Txn": failWith(rpctypes.ErrGRPCRequestTooManyRequests)},
		"lost session":            {"Txn": failWith(rpctypes.ErrGRPCLeaseNotFound)},
		"lost reply":              {"Txn": func(_ context.Context, send func() error) error { send(); return rpctypes.ErrGRPCTimeout }},
		"frozen member":           {"Txn": func(ctx context.Context, send func() error) error { send(); <-ctx.Done(); return ctx.Err() }},
		"lease expired before the reply": {"LeaseGrant": func(_ context.Context, send func() error) error {
			defer func() { <-time.After(4 * time.Second) }()
			return send()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := openFaulty(t, membertest.Open(t), 20*time.Second, faults)
				a, err := discovery.Announce(t.Context(), c, web(80), sdk.WithTTL(2*time.Second))
				if err != nil {
					t.Fatal(err)
				}
				defer a.Close(t.Context())
				if r, err := c.Get(t.Context(), a.Ref().InstanceKey()); r.Count != 1 {
					t.Errorf("the instance is not registered: %v", err)
				}
			})
		})
	}
}

func TestAnnounceWaitsUntilItsContextEnds(t *testing.T) {
	busy := failWith(rpctypes.ErrGRPCRequestTooManyRequests)
	for method, addr := range map[string]string{"MemberList": "", "Txn": "10.0.0.7"} {
		synctest.Test(t, func(t *testing.T) {
			c := openFaulty(t, membertest.Open(t), time.Hour, map[string]fault{method: busy, "LeaseRevoke": busy})
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			in, began := web(80), time.Now()
			in.Endpoints[0].Addr = addr
			_, err := discovery.Announce(ctx, c, in)
			if !errors.Is(err, context.DeadlineExceeded) || !sdk.IsTransient(err) || time.Since(began) > 62*time.Second {
				t.Errorf("%s: got %v after %v; want the deadline and the last failure after a minute", method, err, time.Since(began))
			}
			<-time.After(time.Minute) // let the revocation in the background end
		})
	}
}

func TestAnnounceReturnsPermanentErrorsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		expect := func(want error, c *sdk.Client, opts ...sdk.SessionOption) {
			ctx, cancel := context.WithTimeout(t.Context(), 40*time.Millisecond)
			defer cancel()
			if _, err := discovery.Announce(ctx, c, web(80), opts...); !errors.Is(err, want) || ctx.Err() != nil {
				t.Errorf("got %v; want %v at once", err, want)
			}
		}
		c := m.Client(t)
		expect(sdk.ErrInvalid, c, sdk.WithTTL(time.Millisecond))
		expect(sdk.ErrLeaseNotFound, c, sdk.WithSessionLease(7))
		expect(sdk.ErrNoSpace, openFaulty(t, m, time.Hour, map[string]fault{"LeaseGrant": failWith(rpctypes.ErrGRPCNoSpace)}))
		other := registry.Registration{Instance: registry.Instance{Svc: "web", ID: "a", Owner: "test", Worker: true}}
		if err := registry.New(registry.Config{Store: c}).Register(t.Context(), 0, other); err != nil {
			t.Fatal(err)
		}
		expect(discovery.ErrConflict, c)
		m.EnableAuth(t, "app")
		expect(sdk.ErrUnauthenticated, c)
		expect(sdk.ErrPermissionDenied, m.Login(t, "app"))
	})
}

func TestAnnounceBlamesNoAddressForAClusterThatItCannotUse(t *testing.T) {
	for _, refusal := range []error{rpctypes.ErrGRPCNoLeader, rpctypes.ErrGRPCUserEmpty} {
		synctest.Test(t, func(t *testing.T) {
			c := openFaulty(t, membertest.Open(t), time.Hour, map[string]fault{"MemberList": failWith(refusal)})
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			in := web(80)
			in.Endpoints[0].Addr = ""

			_, err := discovery.Announce(ctx, c, in)
			want := rpctypes.ErrorDesc(refusal)
			if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "address") {
				t.Errorf("got %v, want only %q", err, want)
			}
		})
	}
}
