package fairshare

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

func TestATableEvictsFromItsLargestUser(t *testing.T) {
	table := NewTable[int, int](4)
	for i := range 4 {
		table.Add("bob", i, i)
	}
	table.Get(0)
	table.Add("ann", -1, 7)
	if !table.Contains(0) || table.Contains(1) || !table.Contains(2) {
		t.Error("the least recently used entry was not the one evicted")
	}
	for i := range 100 {
		table.Add("bob", 10+i, i)
	}
	if v, _ := table.Get(-1); v != 7 || len(table.entries) != 4 {
		t.Errorf("ann's value is %d among %d entries", v, len(table.entries))
	}
	table.Remove(-1)
	if table.Contains(-1) || len(table.users) != 1 {
		t.Error("a removed entry left something behind")
	}
}

func TestUsersTakeTurnsAtAGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewGate(1)
		leave, _ := g.Enter(t.Context(), "bob")
		var order []string
		for _, user := range []string{"bob", "bob", "ann"} {
			go func() {
				leave, _ := g.Enter(t.Context(), user)
				order = append(order, user)
				leave()
			}()
			synctest.Wait()
		}
		leave()
		synctest.Wait()
		if !slices.Equal(order, []string{"ann", "bob", "bob"}) || len(g.users) != 0 {
			t.Errorf("got the order %q, and %d users are left", order, len(g.users))
		}
	})
}

func TestASecondUserEntersAFullGateUpToAnEqualShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewGate(8)
		ctx, cancel := context.WithCancel(t.Context())
		for _, step := range []struct {
			user string
			held int
		}{{"bob", 8}, {"ann", 12}} {
			for range 20 {
				go func() { _, _ = g.Enter(ctx, step.user) }()
			}
			synctest.Wait()
			if g.Held() != step.held {
				t.Errorf("after %s, %d slots are held; want %d", step.user, g.Held(), step.held)
			}
		}
		cancel()
		synctest.Wait()
		if g.Held() != 12 || len(g.users["bob"].waiting) != 0 {
			t.Errorf("after the waiters gave up, %d slots are held", g.Held())
		}
	})
}

func TestUsersEnterAGateInOrderOfArrival(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewGate(1)
		leave, _ := g.Enter(t.Context(), "first")
		impatient, cancel := context.WithCancel(t.Context())
		var got, want []int
		for i := range 100 {
			ctx, user := impatient, strconv.Itoa(i)
			if i%3 != 0 {
				ctx, want = t.Context(), append(want, i)
			}
			go func() {
				if leave, err := g.Enter(ctx, user); err == nil {
					got = append(got, i)
					leave()
				}
			}()
			synctest.Wait()
		}
		cancel()
		synctest.Wait()
		leave()
		synctest.Wait()
		if !slices.Equal(got, want) || len(g.users)+len(g.ready) != 0 {
			t.Errorf("got the order %v; %d users are left, and %d wait", got, len(g.users), len(g.ready))
		}
	})
}

func TestAUserGateLimitsEachUserSeparately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewUserGate(2)
		ctx, cancel := context.WithCancel(t.Context())
		leave, _ := g.Enter(ctx, "bob")
		for _, user := range []string{"bob", "bob", "bob", "ann", "ann", "ann"} {
			go func() { _, _ = g.Enter(ctx, user) }()
		}
		synctest.Wait()
		leave()
		synctest.Wait()
		if g.Held() != 4 || len(g.users["bob"].waiting) != 1 || len(g.users["ann"].waiting) != 1 {
			t.Errorf("%d slots are held, and bob has %+v", g.Held(), g.users["bob"])
		}
		cancel()
		if _, err := g.Enter(ctx, "eve"); err != nil {
			t.Errorf("a free slot was refused: %v", err)
		}
	})
}

func TestPatienceEndsAtTheLimitOrWhenWaitingIsHopeless(t *testing.T) {
	for hopelessAfter, want := range map[time.Duration]time.Duration{5 * time.Second: 6 * time.Second, time.Hour: time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			ctx, cancel := WithPatience(t.Context(), time.Minute, 2*time.Second, func() bool { return time.Since(began) > hopelessAfter })
			defer cancel()
			<-ctx.Done()
			if time.Since(began) != want {
				t.Errorf("waited for %v; want %v", time.Since(began), want)
			}
		})
	}
}
