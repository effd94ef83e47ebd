package authcache

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/musterhq/muster/sdk"
)

func TestWrongPasswordsAreNotHashed(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		for _, answer := range []error{sdk.ErrUnauthenticated, sdk.ErrTooManyRequests} {
			caller := &Caller{Name: "ann", Password: "wrong", Ask: func(context.Context, Question) error { return answer }}
			if err := w.Check(t.Context(), caller, Question{Key: "/a"}); !errors.Is(err, answer) || w.knownID(caller) != "" {
				t.Errorf("got %v and the id %q; want %v and none", err, w.knownID(caller), answer)
			}
		}
	})
}

func TestTheUsersOfTokensSurviveARestart(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		check := func(user string, n int) error {
			return w.Check(t.Context(), &Caller{
				Token: fmt.Sprint(user, n), Ask: func(context.Context, Question) error { return nil }, Whose: func(context.Context) string { return user },
			}, Question{Key: "/a"})
		}
		err := check("ann", 0)
		w.restart(t)
		for n := range 2 * maxCallers {
			err = errors.Join(err, check("bob", n))
		}
		if user := w.User(&Caller{Token: "ann0"}); err != nil || user != "ann" || len(w.snapshot().Callers) != maxCallers {
			t.Errorf("ann's token belongs to %q, among %d callers; error %v", user, len(w.snapshot().Callers), err)
		}
	})
}

func TestAThrottledUserDoesNotStopTheRefreshOfOthers(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		var answer error
		for n := range 20 {
			_ = w.Check(t.Context(), &Caller{Token: fmt.Sprint(n), Whose: func(context.Context) string { return "bob" }, Ask: func(context.Context, Question) error {
				w.state.Lock()
				defer w.state.Unlock()
				return answer
			}}, Question{Key: "/b"})
		}
		w.expect(t, "t0", "/a", nil)
		w.do(func() { answer, w.roles.Revision, w.written = sdk.ErrTooManyRequests, w.roles.Revision+1, w.written+1 })
		w.expect(t, "default", "/", nil)
		w.do(func() { w.disconnected = true })
		w.expect(t, "t0", "/a", nil)
	})
}

func TestKnownPasswordIsAcceptedWhileUserIsThrottled(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		for i, c := range []struct {
			password     string
			answer, want error
		}{{"right", nil, nil}, {"right", sdk.ErrTooManyRequests, nil}, {"wrong", sdk.ErrTooManyRequests, sdk.ErrTooManyRequests}} {
			caller := &Caller{Name: "ann", Password: c.password, Ask: func(context.Context, Question) error { return c.answer }}
			if err := w.Check(t.Context(), caller, Question{Key: "/a"}); !errors.Is(err, c.want) {
				t.Errorf("case %d: got %v; want %v", i, err, c.want)
			}
		}
	})
}

func TestDefaultUserIsNeverEvicted(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.expect(t, "default", "/", nil)
		for n := range 2 * maxCallers {
			user := fmt.Sprint("user", n)
			caller := &Caller{Token: user, Ask: func(context.Context, Question) error { return nil }, Whose: func(context.Context) string { return user }}
			if err := w.Check(t.Context(), caller, Question{Key: "/a"}); err != nil {
				t.Fatal(err)
			}
		}
		w.do(func() { w.disconnected = true })
		w.restart(t)
		w.expect(t, "default", "/", nil)
	})
}
