package signin

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// cluster is a fake cluster that accepts the password "right". While its field stalled is set, it
// does not respond to logins. While its field down is set, it does not respond at all.
type cluster struct {
	revision     uint64
	logins       int
	stalls, down bool
}

func (c *cluster) logIn(t *testing.T, a *Account, password string) error {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	return a.LogIn(ctx, Login{
		Done: func() bool { return false }, Password: func() string { return password },
		Status: func(context.Context) (*pb.AuthStatusResponse, error) {
			if c.down {
				return nil, rpctypes.ErrGRPCNoLeader
			}
			return &pb.AuthStatusResponse{AuthRevision: c.revision + 1}, nil
		},
		Authenticate: func(ctx context.Context, password string) error {
			c.logins++
			if c.stalls || c.down {
				<-ctx.Done()
				return ctx.Err()
			}
			if password != "right" {
				return rpctypes.ErrGRPCAuthFailed
			}
			return nil
		},
	})
}

func TestARefusedPasswordIsNotSentAgainUntilUsersChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := new(cluster), NewAccount()
		refuse := func(wantLogins int) {
			t.Helper()
			for range 20 {
				if err := c.logIn(t, a, "wrong"); !IsRefusal(err) {
					t.Fatalf("got %v", err)
				}
			}
			if c.logins != wantLogins {
				t.Fatalf("the cluster saw %d logins; want %d", c.logins, wantLogins)
			}
		}
		refuse(2)
		c.revision++
		refuse(3)
		<-time.After(maxRejectionAge)
		refuse(4)
		if err := c.logIn(t, a, "right"); err != nil {
			t.Errorf("the right password: %v", err)
		}
	})
}

func TestDelayedLoginIsDistinguishedFromOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a := &cluster{stalls: true}, NewAccount()
		var wg sync.WaitGroup
		for range 3 {
			wg.Go(func() {
				if err := c.logIn(t, a, "wrong"); !errors.Is(err, ErrDelayed) {
					t.Errorf("while logins are delayed: %v", err)
				}
			})
		}
		wg.Wait()
		c.stalls = false
		_ = c.logIn(t, a, "wrong")
		c.stalls = true
		if err := c.logIn(t, a, "wrong"); !IsRefusal(err) {
			t.Errorf("a refused password, delayed: %v", err)
		}
		c.down = true
		if err := c.logIn(t, a, "wrong"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("during an outage: %v", err)
		}
	})
}
