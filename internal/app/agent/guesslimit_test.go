package agent

import (
	"context"
	"errors"
	"net/netip"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/app/agent/authcache"
	"github.com/musterhq/muster/sdk"
)

// isThrottled tries the nth password, and reports whether the limit refused the attempt.
func isThrottled(g *guessLimit, n byte, verify func() error) bool {
	return errors.Is(g.do(netip.MustParseAddr("192.0.2.1"), &caller{key: loginKey{1, n}}, verify), errGuessing)
}

func TestUnfinishedGuessesCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, release := newGuessLimit(), make(chan struct{})
		for n := range byte(freeGuesses) {
			for range 3 { // requests with one password are one guess
				go func() {
					if isThrottled(g, n, func() error { <-release; return nil }) {
						t.Errorf("password %d was throttled", n)
					}
				}()
			}
		}
		synctest.Wait()
		if !isThrottled(g, freeGuesses, func() error { return nil }) {
			t.Error("a guess overtook the unfinished ones")
		}
		close(release)
		synctest.Wait()
		if isThrottled(g, freeGuesses, func() error { return nil }) || len(g.running) > 0 {
			t.Error("successful attempts still count")
		}
	})
}

func TestGuessesCountDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, down := newGuessLimit(), func() error { return sdk.ErrUnavailable }
		for range 3 * freeGuesses {
			if isThrottled(g, 0, down) {
				t.Fatal("retries with one password were throttled")
			}
		}
		for n := range byte(freeGuesses + 1) {
			if got := isThrottled(g, n+1, down); got != (n == freeGuesses) {
				t.Errorf("guess %d: throttled is %v", n, got)
			}
		}
	})
}

func TestAbandonedRequestsWithOnePasswordAreOneGuess(t *testing.T) {
	g := newGuessLimit()
	for i := range 5 * freeGuesses {
		if isThrottled(g, 0, func() error { return []error{context.Canceled, sdk.ErrTooManyRequests}[i%2] }) {
			t.Fatalf("request %d was throttled", i)
		}
	}
}

func TestOtherNamesDoNotClearGuesses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuessLimit()
		guess := func(ip, user string) (ran bool) {
			cl := &caller{Caller: authcache.Caller{Name: user}, key: loginKey{1}}
			return !errors.Is(g.do(netip.MustParseAddr(ip), cl, func() error { return sdk.ErrUnauthenticated }), errGuessing)
		}
		for range freeGuesses {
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
		for range freeGuesses {
			guess("192.0.2.1", "a")
		}
		if guess("192.0.2.1", "a") || !guess("192.0.2.1", "b") {
			t.Error("old records did not make room")
		}
	})
}
