package agent

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/musterhq/muster/sdk"
)

const (
	freeGuesses   = 20          // wrong passwords that are allowed in a burst
	guessInterval = time.Second // the average time between later ones
	maxGuessDelay = time.Minute
	maxGuessers   = 4096
)

// A guessLimit throttles wrong passwords by address and user, as a member does. The member cannot
// do this for remote callers: it sees only the agent's address, and the agent recognizes a password
// that it has seen before without asking. It is safe for concurrent use.
type guessLimit struct {
	mu sync.Mutex
	// paidAt holds the time at which each guesser's failures will have been paid for.
	paidAt *simplelru.LRU[guesser, time.Time]
}

type guesser struct {
	ip   netip.Addr
	user string
}

var errGuessing = fmt.Errorf("%w: too many failed logins of this user from this address: correct the password, and try again later", sdk.ErrTooManyRequests)

func newGuessLimit() *guessLimit {
	paidAt, _ := simplelru.NewLRU[guesser, time.Time](maxGuessers, nil) // fails only for a size below 1
	return &guessLimit{paidAt: paidAt}
}

// do calls verify, unless the caller has sent a password and has failed too often. An abandoned
// attempt counts as a failure, because its slowness has already shown that the password is wrong.
func (g *guessLimit) do(ip netip.Addr, cl *caller, verify func() error) error {
	if cl.key == (loginKey{}) {
		return verify()
	}
	const burst = freeGuesses * guessInterval
	who := guesser{ip, strings.Clone(cl.Name[:min(len(cl.Name), 256)])} // a copy, which does not pin the request
	g.mu.Lock()
	paidAt, _ := g.paidAt.Get(who)
	g.mu.Unlock()
	if time.Until(paidAt) > burst-guessInterval {
		return errGuessing
	}
	err := verify()
	if errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrTooManyRequests) || errors.Is(err, context.Canceled) {
		g.mu.Lock()
		defer g.mu.Unlock()
		paidAt, _ = g.paidAt.Get(who)
		g.paidAt.Add(who, time.Now().Add(min(max(time.Until(paidAt), 0)+guessInterval, burst+maxGuessDelay)))
	}
	return err
}
