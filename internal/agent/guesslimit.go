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
	guessBurst    = freeGuesses * guessInterval
	maxGuessDelay = time.Minute
	maxGuessers   = 4096
)

// A guessLimit throttles wrong passwords by address and user, as a member does. The member cannot
// do this for remote callers: it sees only the agent's address, and the agent recognizes a password
// that it has seen before without asking. It is safe for concurrent use.
type guessLimit struct {
	mu    sync.Mutex
	debts *simplelru.LRU[guesser, guessDebt]
	// running counts each guesser's unfinished attempts, by password.
	running map[guesser]map[loginKey]int
}

type guessDebt struct {
	paidAt    time.Time // when the failures will have been paid for
	undecided loginKey  // the last password that the cluster could not verify
}

type guesser struct {
	ip   netip.Addr
	user string
}

var errGuessing = fmt.Errorf("%w: too many failed logins of this user from this address: correct the password, and try again later", sdk.ErrTooManyRequests)

func newGuessLimit() *guessLimit {
	debts, _ := simplelru.NewLRU[guesser, guessDebt](maxGuessers, nil) // fails only for a size below 1
	return &guessLimit{debts: debts, running: map[guesser]map[loginKey]int{}}
}

// do calls verify, unless the caller has sent a password and has failed too often.
func (g *guessLimit) do(ip netip.Addr, cl *caller, verify func() error) (err error) {
	if cl.key == (loginKey{}) {
		return verify()
	}
	who := guesser{ip, strings.Clone(cl.Name[:min(len(cl.Name), 256)])} // a copy, which does not pin the request
	if !g.begin(who, cl.key) {
		return errGuessing
	}
	defer func() { g.end(who, cl.key, err) }()
	return verify()
}

// begin reports whether an attempt may start. Each other password that is still being verified
// counts as a failure, because a known password is accepted at once and would overtake the others.
func (g *guessLimit) begin(who guesser, password loginKey) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	debt, _ := g.debts.Get(who)
	others := len(g.running[who]) - min(g.running[who][password], 1)
	if max(time.Until(debt.paidAt), 0)+time.Duration(others+1)*guessInterval > guessBurst {
		return false
	}
	if g.running[who] == nil {
		g.running[who] = map[loginKey]int{}
	}
	g.running[who][password]++
	return true
}

// end records the result of an attempt. An abandoned attempt counts as a failure, because its
// slowness has already shown that the password is wrong. So does an attempt during an outage, in
// which a known password still works, but only if the caller keeps changing the password.
func (g *guessLimit) end(who guesser, password loginKey, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running[who][password]--; g.running[who][password] == 0 {
		delete(g.running[who], password)
	}
	if len(g.running[who]) == 0 {
		delete(g.running, who)
	}
	if err == nil || errors.Is(err, sdk.ErrPermissionDenied) {
		return
	}
	debt, _ := g.debts.Get(who)
	failed := errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrTooManyRequests) || errors.Is(err, context.Canceled)
	if !failed {
		failed = debt.undecided != loginKey{} && debt.undecided != password
		debt.undecided = password
	}
	if failed {
		debt.paidAt = time.Now().Add(min(max(time.Until(debt.paidAt), 0)+guessInterval, guessBurst+maxGuessDelay))
	}
	g.debts.Add(who, debt)
}
