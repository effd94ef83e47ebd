package sdk_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func timeout(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func TestLeaseAbandonedInAnOutageIsRevokedAfterIt(t *testing.T) {
	for name, c := range map[string]struct {
		end     func(*testing.T, *sdk.Session)
		adopted bool
		remains bool
	}{
		"closed":             {end: func(t *testing.T, s *sdk.Session) { _ = s.Close(timeout(t, time.Second)) }},
		"lost":               {end: func(_ *testing.T, s *sdk.Session) { <-s.Done() }},
		"lost and orphaned":  {end: func(_ *testing.T, s *sdk.Session) { <-s.Done(); s.Orphan() }, remains: true},
		"adopted and lost":   {end: func(_ *testing.T, s *sdk.Session) { <-s.Done() }, adopted: true, remains: true},
		"adopted and closed": {end: func(t *testing.T, s *sdk.Session) { _ = s.Close(timeout(t, time.Second)) }, adopted: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := &link{member: membertest.Open(t)}
			direct, client := l.member.Client(t), connect(t, l.dial, "m:1")
			var opts []sdk.SessionOption
			if c.adopted {
				opts = append(opts, sdk.WithSessionLease(must.Get(direct.Grant(t.Context(), 10*time.Second)).ID))
			}
			s := must.Get(sdk.NewBubbleSession(t.Context(), client, opts...))
			// A second session keeps the lease alive. This imitates a cluster that extends all
			// leases when it recovers from an outage.
			defer must.Get(sdk.NewBubbleSession(t.Context(), direct, sdk.WithSessionLease(s.Lease()))).Orphan()
			l.sever()
			c.end(t, s)
			time.Sleep(40 * time.Second)
			l.cut.Store(false)
			time.Sleep(5 * time.Second)
			if leases := must.Get(direct.Leases(t.Context())); (len(leases) > 0) != c.remains {
				t.Errorf("%s: leases after the outage: %x; want remains = %v", name, leases, c.remains)
			}
		})
	}
}

func TestGrantWithoutAReplyLeavesNoLease(t *testing.T) {
	for _, delay := range []time.Duration{0, 3 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			c := intercepted(t, m, func(_ any, execute func()) error {
				time.AfterFunc(delay, execute)
				return errReset
			})
			_, grantErr := c.Grant(t.Context(), time.Hour)
			_, sessionErr := sdk.NewSession(timeout(t, time.Second), c, sdk.WithTTL(time.Hour))
			if !errors.Is(grantErr, sdk.ErrUnknownOutcome) || !sdk.IsTransient(sessionErr) {
				t.Errorf("got %v and %v; want transient errors", grantErr, sessionErr)
			}
			time.Sleep(15 * time.Second)
			if leases := must.Get(c.Leases(t.Context())); len(leases) > 0 {
				t.Errorf("grants that commit after %v left %x", delay, leases)
			}
		})
	}
}

func TestNewSessionWaitsThroughAnOutageLongerThanItsTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{member: membertest.Open(t)}
		l.sever()
		c := connect(t, l.dial, "m:1")
		if _, err := sdk.NewSession(t.Context(), c); !errors.Is(err, sdk.ErrUnavailable) {
			t.Errorf("without a deadline: got %v; want ErrUnavailable after Config.Timeout", err)
		}
		time.AfterFunc(40*time.Second, func() { l.cut.Store(false) })
		s := must.Get(sdk.NewBubbleSession(timeout(t, time.Minute), c, sdk.WithTTL(2*time.Second)))
		time.Sleep(5 * time.Second)
		if err := errors.Join(s.Err(), s.Close(t.Context())); err != nil {
			t.Error(err)
		}
	})
}

func TestWriteThatAProxyNeverSentIsNotUnknown(t *testing.T) {
	for name, dial := range map[string]func(context.Context, string) (net.Conn, error){
		"refused": func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed },
		"dropped": func(ctx context.Context, _ string) (net.Conn, error) { <-ctx.Done(); return nil, ctx.Err() },
	} {
		synctest.Test(t, func(t *testing.T) {
			c := proxied(t, connect(t, dial, "m:1").Relay(), nil)
			_, err := c.Put(timeout(t, 2*time.Second), "k", nil)
			if !errors.Is(err, sdk.ErrUnavailable) || errors.Is(err, sdk.ErrUnknownOutcome) {
				t.Errorf("connections are %s: got %v; want ErrUnavailable", name, err)
			}
		})
	}
}

func TestWriteThatAProxySentStaysUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lossy := intercepted(t, membertest.Open(t), func(_ any, execute func()) error { execute(); return errReset })
		_, err := proxied(t, lossy.Relay(), nil).Txn(t.Context(), sdk.Txn{Then: []sdk.Op{sdk.OpPut("k", nil)}})
		if kv, _ := must.Get(lossy.Get(t.Context(), "k")).First(); !errors.Is(err, sdk.ErrUnknownOutcome) ||
			kv.Version != 1 {
			t.Errorf("got %v and %d writes; want ErrUnknownOutcome and 1", err, kv.Version)
		}
	})
}

func TestWatchLeavesAFrozenMemberQuickly(t *testing.T) {
	for _, relayed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			links := map[string]*link{"a:1": {member: m}, "b:1": {member: m}}
			c := connect(t, func(ctx context.Context, addr string) (net.Conn, error) { return links[addr].dial(ctx, addr) }, "a:1", "b:1")
			if relayed {
				c = proxied(t, c.Relay(), nil)
			}
			var frozen time.Time
			for b, err := range c.Watch(t.Context(), "k", sdk.WithCreatedNotify()) {
				if err != nil {
					t.Fatal(err)
				}
				if !b.Created {
					break
				}
				time.Sleep(20 * time.Second)
				used, idle := links["a:1"], links["b:1"]
				if used.writes.Load() == 0 {
					used, idle = idle, used
				}
				if used.writes.Load() > 60 || idle.writes.Load() > 0 {
					t.Errorf("a quiet watch made %d and %d writes in 20s; want few, to one member", used.writes.Load(), idle.writes.Load())
				}
				used.frozen.Store(true)
				frozen = time.Now()
				must.Get(m.Client(t).Put(t.Context(), "k", nil))
			}
			if took := time.Since(frozen); took > 3500*time.Millisecond {
				t.Errorf("relayed = %v: the event arrived after %v; want 3.5s at most", relayed, took)
			}
		})
	}
}

func TestWatchLeavesAMemberThatFreezesDuringAHealthCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		links := map[string]*link{"a:1": {member: m}, "b:1": {member: m}}
		c := connect(t, func(ctx context.Context, addr string) (net.Conn, error) { return links[addr].dial(ctx, addr) }, "a:1", "b:1")
		var frozen time.Time
		for b, err := range c.Watch(t.Context(), "k", sdk.WithCreatedNotify()) {
			if err != nil {
				t.Fatal(err)
			}
			if !b.Created {
				break
			}
			synctest.Wait()
			used := links["a:1"]
			if used.writes.Load() == 0 {
				used = links["b:1"]
			}
			for used.stalling.Store(true); !used.frozen.Load(); {
				time.Sleep(10 * time.Millisecond)
			}
			frozen = time.Now()
			must.Get(m.Client(t).Put(t.Context(), "k", nil))
		}
		if took := time.Since(frozen); took > 3500*time.Millisecond {
			t.Errorf("the event arrived after %v; want 3.5s at most", took)
		}
	})
}

func TestRenewalAtAFrozenMemberIsTransient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{member: membertest.Open(t)}
		c := connect(t, l.dial, "m:1")
		lease := must.Get(c.Grant(t.Context(), time.Minute))
		must.Get(c.KeepAliveOnce(t.Context(), lease.ID))
		l.frozen.Store(true)
		if _, err := c.KeepAliveOnce(t.Context(), lease.ID); !sdk.IsTransient(err) {
			t.Errorf("got %v; want a transient error", err)
		}
	})
}

func TestDenialsNameTheUserAndTheKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, ctx := membertest.Open(t), t.Context()
		membertest.Grant(t, m.EnableAuth(t, "ann"), "ann", authpb.Permission_READ, "app/")
		ann := m.Login(t, "ann")
		wrong := must.Get(sdk.Open(ctx, sdk.Config{
			Endpoints: []string{"m:1"}, Dial: m.Dial, Username: "ann", Password: "mistyped",
		}))
		defer wrong.Close()
		check := func(want string) func(any, error) {
			return func(_ any, err error) {
				if err == nil || sdk.IsTransient(err) || !strings.HasSuffix(err.Error(), want) {
					t.Errorf("got %v; want a permanent error that ends in %s", err, want)
				}
			}
		}
		check(`(user "ann", writing key "app/k")`)(ann.Put(ctx, "app/k", nil))
		check(`(user "ann", writing prefix "job/", reading key "x")`)(ann.Txn(ctx, sdk.Txn{
			If: []sdk.Cmp{sdk.CmpMod("x", "=", 0)}, Then: []sdk.Op{sdk.OpDelete("job/", sdk.WithPrefix())},
		}))
		for b, err := range ann.Watch(ctx, "job/", sdk.WithPrefix()) {
			check(`(user "ann", reading prefix "job/")`)(b, err)
		}
		check(`(user "ann")`)(pb.NewAuthClient(ann.Conn()).UserList(ctx, &pb.AuthUserListRequest{}))
		check(`(user "ann")`)(sdk.NewSession(timeout(t, time.Hour), wrong))
	})
}
