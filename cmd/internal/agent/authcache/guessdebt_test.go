package authcache

import (
	"context"
	"errors"
	"net/netip"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/sdk"
)

// isThrottled tries the nth password, and reports whether the limit refused the attempt.
func isThrottled(g *guessLimit, n byte, verify func() error) bool {
	return errors.Is(g.fromAddress(netip.MustParseAddr("192.0.2.1"), &Caller{key: digest{1, n}}, verify), ErrGuessing)
}

func TestUnfinishedGuessesCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, release := newGuessLimit(DefaultUser{}.matches), make(chan struct{})
		for n := range byte(FreeGuesses) {
			for range 3 { // requests with one password are one guess
				go func() {
					if isThrottled(g, n, func() error { <-release; return nil }) {
						t.Errorf("password %d was throttled", n)
					}
				}()
			}
		}
		synctest.Wait()
		if !isThrottled(g, FreeGuesses, func() error { return nil }) {
			t.Error("a guess overtook the unfinished ones")
		}
		close(release)
		synctest.Wait()
		if isThrottled(g, FreeGuesses, func() error { return nil }) || len(g.running) > 0 {
			t.Error("successful attempts still count")
		}
	})
}

func TestGuessesCountDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, down := newGuessLimit(DefaultUser{}.matches), func() error { return sdk.ErrUnavailable }
		for range 3 * FreeGuesses {
			if isThrottled(g, 0, down) {
				t.Fatal("retries with one password were throttled")
			}
		}
		for n := range byte(FreeGuesses + 1) {
			if got := isThrottled(g, n+1, down); got != (n == FreeGuesses) {
				t.Errorf("guess %d: throttled is %v", n, got)
			}
		}
	})
}

func TestAbandonedRequestsWithOnePasswordAreOneGuess(t *testing.T) {
	g := newGuessLimit(DefaultUser{}.matches)
	for i := range 5 * FreeGuesses {
		if isThrottled(g, 0, func() error { return []error{context.Canceled, sdk.ErrTooManyRequests}[i%2] }) {
			t.Fatalf("request %d was throttled", i)
		}
	}
}

func TestOtherNamesDoNotClearGuesses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuessLimit(DefaultUser{}.matches)
		guess := func(ip, user string) (ran bool) {
			cl := &Caller{Name: user, key: digest{1}}
			return !errors.Is(g.fromAddress(netip.MustParseAddr(ip), cl, func() error { return sdk.ErrUnauthenticated }), ErrGuessing)
		}
		for range FreeGuesses {
			guess("192.0.2.1", "root")
			guess("192.0.2.2", "root")
		}
		for i := range 2 * maxGuessers {
			guess("192.0.2.1", strconv.Itoa(i))
		}
		if guess("192.0.2.1", "root") || guess("192.0.2.2", "root") || guess("192.0.2.1", "new") || !guess("192.0.2.2", "new") {
			t.Error("other names cleared a record, were not limited, or affected another address")
		}
		<-time.After(2 * guessBurst)
		for range FreeGuesses {
			guess("192.0.2.1", "a")
		}
		if guess("192.0.2.1", "a") || !guess("192.0.2.1", "b") {
			t.Error("old records did not make room")
		}
	})
}

func TestGuessesAreThrottledByAddressAndUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, password := newGuessLimit(DefaultUser{}.matches), digest{1}
		try := func(ip, user string, result error) (ran bool) {
			if errors.Is(result, context.Canceled) {
				password[1]++ // only a new password is a guess
			}
			err := g.fromAddress(netip.MustParseAddr(ip), &Caller{Name: user, key: password}, func() error { ran = true; return result })
			if ran && !errors.Is(err, result) || !ran && !errors.Is(err, sdk.ErrTooManyRequests) {
				t.Errorf("got %v", err)
			}
			return ran
		}
		for i := range FreeGuesses {
			wrong := []error{sdk.ErrUnauthenticated, context.Canceled}[i%2]
			if !try("192.0.2.1", "a", nil) || !try("192.0.2.1", "a", sdk.ErrUnavailable) || !try("192.0.2.1", "a", sdk.ErrPermissionDenied) || !try("192.0.2.1", "a", wrong) {
				t.Fatalf("throttled after %d failures", i)
			}
		}
		if try("192.0.2.1", "a", nil) || !try("192.0.2.2", "a", nil) || !try("192.0.2.1", "b", nil) {
			t.Error("the limit does not apply to exactly one address and user")
		}
		<-time.After(guessInterval)
		if !try("192.0.2.1", "a", sdk.ErrUnauthenticated) || try("192.0.2.1", "a", nil) {
			t.Error("one interval does not allow exactly one more guess")
		}
	})
}
