package node

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
)

// A demand is a set of one account's commands, which all request permits concurrently.
type demand struct {
	started chan permit
	refused chan error
}

func demandPermits(ctx context.Context, s *shares, name string, n, size int, urgent bool) demand {
	d := demand{make(chan permit, n), make(chan error, n)}
	for range n {
		go func() {
			if t, err := s.acquire(ctx, name, size, func() bool { return urgent }); err != nil {
				d.refused <- err
			} else {
				d.started <- t
			}
		}()
	}
	synctest.Wait()
	return d
}

// drain releases permits until all commands have finished, and returns their number.
func (d demand) drain(s *shares) (n int) {
	for synctest.Wait(); len(d.started) > 0; synctest.Wait() {
		s.release(<-d.started, 0)
		n++
	}
	return n
}

func requireEmpty(t *testing.T, s *shares) {
	t.Helper()
	if len(s.accounts) != 0 || s.weight.Load() != 0 || s.slots != 0 || s.wanted != 0 || s.queued != 0 {
		t.Errorf("left: %d accounts, %d bytes, %d slots, %d queued", len(s.accounts), s.weight.Load(), s.slots, s.queued)
	}
}

func TestAccountsShareCapacityByCountAndBytes(t *testing.T) {
	for _, c := range []struct{ size, fit int }{{10, 1024}, {1 << 20, 64}} {
		synctest.Test(t, func(t *testing.T) {
			s := newShares(1024)
			first := demandPermits(t.Context(), s, "first", 2*c.fit, c.size, false)
			if got := 2*c.fit - len(first.refused); got != c.fit || !errors.Is(<-first.refused, ErrTooManyRequests) {
				t.Errorf("%+v: an account that is alone got %d", c, got)
			}
			second := demandPermits(t.Context(), s, "second", c.fit, c.size, false)
			if got := c.fit - len(second.refused); got != c.fit/2 {
				t.Errorf("%+v: the second account got %d, want half", c, got)
			}
			light := demandPermits(t.Context(), s, "light", 3, 10, false)
			if len(light.started) != 3 {
				t.Errorf("%+v: %d of a light account's 3 commands started at once", c, len(light.started))
			}
			if a, b, l := first.drain(s), second.drain(s), light.drain(s); a != c.fit || b != c.fit/2 || l != 3 {
				t.Errorf("%+v: %d, %d and %d commands were admitted", c, a, b, l)
			}
			requireEmpty(t, s)
		})
	}
}

func TestTwoBacklogsGetEqualPartsOfTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShares(20_000)
		large := demandPermits(t.Context(), s, "large", 4*openWindow, 10, false)
		small := demandPermits(t.Context(), s, "small", openWindow, 10, false)
		if len(large.started) != openWindow {
			t.Errorf("%d commands of an account that was alone are in flight, want %d", len(large.started), openWindow)
		}
		for range openWindow {
			s.release(<-large.started, 0)
		}
		synctest.Wait()
		if len(large.started) != minWindow/2 || len(small.started) != minWindow/2 {
			t.Errorf("%d and %d commands are in flight, want %d each", len(large.started), len(small.started), minWindow/2)
		}
		large.drain(s)
		small.drain(s)
		requireEmpty(t, s)
	})
}

func TestUrgentCommandsOvertakeTheirOwnAccountUpToALimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShares(1000)
		flood := demandPermits(t.Context(), s, "a", 1000, 10, false)
		urgent := demandPermits(t.Context(), s, "a", urgentSlots+5, 10, true)
		if len(urgent.started) != urgentSlots || len(urgent.refused) != 5 {
			t.Errorf("%d started and %d were refused", len(urgent.started), len(urgent.refused))
		}
		urgent.drain(s)
		flood.drain(s)
		requireEmpty(t, s)
	})
}

func TestCancelledCommandsLeaveTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShares(2 * openWindow)
		ctx, cancel := context.WithCancel(t.Context())
		gone := demandPermits(ctx, s, "a", openWindow+100, 10, false)
		stays := demandPermits(t.Context(), s, "a", 10, 10, false)
		cancel()
		if a, b := gone.drain(s), stays.drain(s); a != openWindow || b != 10 || !errors.Is(<-gone.refused, context.Canceled) {
			t.Errorf("%d and %d commands were admitted", a, b)
		}
		requireEmpty(t, s)
	})
}

func TestWindowGrowsOnlyWhileLatencyIsSteady(t *testing.T) {
	for name, c := range map[string]struct {
		took        func(size int) time.Duration
		least, most int
	}{
		"distant members": {func(int) time.Duration { return 80 * time.Millisecond }, maxWindow, maxWindow},
		"busy processors": {func(size int) time.Duration { return time.Duration(size) * 40 * time.Microsecond }, 2 * minWindow, 4 * minWindow},
	} {
		w := newWindow(minWindow)
		for range 100_000 {
			w.observe(c.took(w.size), 1, false)
		}
		if w.size < c.least || w.size > c.most {
			t.Errorf("%s: the window is %d, want %d to %d", name, w.size, c.least, c.most)
		}
	}
}

func TestTheWindowOpensAgainForAnAccountThatIsAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(openWindow)
		w.contend()
		w.observe(time.Millisecond, w.size, true)
		if w.size >= openWindow {
			t.Errorf("the window is %d right after another account's command", w.size)
		}
		<-time.After(contentionMemory + time.Second)
		w.observe(time.Millisecond, w.size, true)
		if w.size != openWindow {
			t.Errorf("the window is %d, want %d", w.size, openWindow)
		}
	})
}

func TestHealthChangesAndLoginsAreUrgent(t *testing.T) {
	put := func(key string) *pb.PutRequest {
		return &pb.PutRequest{Key: []byte(key), Value: []byte("/muster/v1/health/")}
	}
	txn := func(key string) *pb.TxnRequest {
		return &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put(key)}}}}
	}
	const health = "/muster/v1/health/default/web/a"
	for i, c := range []struct {
		kind    machine.Kind
		request proto.Message
		want    bool
	}{
		{machine.Put, put("key"), false},
		{machine.Put, put(health), true},
		{machine.Put, &pb.PutRequest{Key: []byte(health), Value: make([]byte, 1<<20)}, false},
		{machine.DeleteRange, &pb.DeleteRangeRequest{Key: []byte(health)}, true},
		{machine.Txn, txn("key"), false},
		{machine.Txn, txn(health), true},
		{machine.Txn, &pb.TxnRequest{Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn(health)}}}}, true},
		{machine.Append, nil, false},
		{machine.LeaseGrant, nil, false},
		{machine.LeaseRevoke, nil, true},
		{machine.Authenticate, nil, true},
		{machine.Enrollment, nil, true},
	} {
		body, err := proto.Marshal(c.request)
		if got := isUrgent(c.kind, body); err != nil || got != c.want {
			t.Errorf("%d, %v: urgent: %t, %v", i, c.kind, got, err)
		}
	}
}

func TestAWriteDoesNotWaitBehindAnotherAddressesBacklog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const room = 2 * openWindow
		ms := newClusterOn(t, 3, func(c *Config) { c.MaxPending = room })
		m := others(ms, leaderOf(t, ms...))[0]
		before := m.View().KV.Rev()
		results := make(chan error, room+1)
		put := func(address, key string) {
			body, _ := proto.Marshal(&pb.PutRequest{Key: []byte(key)})
			_, err := m.Propose(WithAddress(t.Context(), address), machine.Put, body, "", 0)
			results <- err
		}
		resume := make(chan struct{})
		m.inbox.post(event{call: func(*Stepper) { <-resume }})
		synctest.Wait()
		for i := range room + 1 {
			go put("heavy", fmt.Sprint(i))
		}
		if err := <-results; !errors.Is(err, ErrTooManyRequests) {
			t.Errorf("a write beyond the capacity: %v", err)
		}
		go put("light", "light")
		synctest.Wait()
		if m.Status().Pending != room+1 {
			t.Errorf("%d writes are pending, want %d", m.Status().Pending, room+1)
		}
		close(resume)
		for range room + 1 {
			if err := <-results; err != nil {
				t.Fatal(err)
			}
		}
		if rec, ok := m.View().KV.Get([]byte("light")); !ok || rec.ModRevision()-before > openWindow+1 {
			t.Errorf("the light write is missing, or came after more than %d others", openWindow)
		}
	})
}
