package agent

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/musterhq/muster/sdk"
)

const (
	freeGuesses     = 20          // wrong passwords that are allowed in a burst
	guessInterval   = time.Second // the average time between later ones
	guessBurst      = freeGuesses * guessInterval
	maxGuessDelay   = time.Minute
	maxGuessers     = 4096 // addresses
	maxGuessedUsers = 64   // users with a record of their own, for each address
)

// A guessLimit throttles wrong passwords by address and user, as a member does. The member cannot
// do this for remote callers: it sees only the agent's address, and the agent recognizes a password
// that it has seen before without asking. It is safe for concurrent use.
type guessLimit struct {
	seed  maphash.Seed
	mu    sync.Mutex
	debts *simplelru.LRU[netip.Addr, addressDebts]
	// running counts each guesser's unfinished attempts, by password.
	running map[guesser]map[loginKey]int
}

// addressDebts holds the failures from one address. A record that is in use is never dropped to make
// room, because a guesser could then clear it by trying other names.
type addressDebts struct {
	users map[uint64]guessDebt
	rest  guessDebt // shared by the users that do not fit
}

type guessDebt struct {
	changedAt time.Time
	paidAt    time.Time // when the failures will have been paid for
	undecided loginKey  // the last password whose attempt ended without a verdict
}

type guesser struct {
	ip   netip.Addr
	user uint64 // the hash of the name
}

var errGuessing = fmt.Errorf("%w: too many failed logins of this user from this address: correct the password, and try again later", sdk.ErrTooManyRequests)

func newGuessLimit() *guessLimit {
	debts, _ := simplelru.NewLRU[netip.Addr, addressDebts](maxGuessers, nil) // fails only for a size below 1
	return &guessLimit{seed: maphash.MakeSeed(), debts: debts, running: map[guesser]map[loginKey]int{}}
}

// do calls verify, unless the caller has sent a password and has failed too often.
func (g *guessLimit) do(ip netip.Addr, cl *caller, verify func() error) (err error) {
	if cl.key == (loginKey{}) {
		return verify()
	}
	who := guesser{ip, maphash.String(g.seed, cl.Name)}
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
	debt := g.debtLocked(who)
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
// slowness has already shown that the password is not a known one. So does an attempt during an
// outage, if the caller keeps changing the password. Repeating such an attempt shows nothing new and
// is free, so that clients with the right password are not locked out after a stall.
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
	debt := g.debtLocked(who)
	failed := errors.Is(err, sdk.ErrUnauthenticated)
	if !failed {
		abandoned := errors.Is(err, sdk.ErrTooManyRequests) || errors.Is(err, context.Canceled)
		failed = debt.undecided != password && (abandoned || debt.undecided != loginKey{})
		debt.undecided = password
	}
	if failed {
		debt.paidAt = time.Now().Add(min(max(time.Until(debt.paidAt), 0)+guessInterval, guessBurst+maxGuessDelay))
	}
	g.setDebtLocked(who, debt)
}

func (g *guessLimit) debtLocked(who guesser) guessDebt {
	debts, _ := g.debts.Get(who.ip)
	if debt, ok := debts.users[who.user]; ok {
		return debt
	}
	return debts.rest
}

func (g *guessLimit) setDebtLocked(who guesser, debt guessDebt) {
	debts, ok := g.debts.Get(who.ip)
	if !ok {
		debts.users = map[uint64]guessDebt{}
	}
	now := time.Now()
	maps.DeleteFunc(debts.users, func(_ uint64, d guessDebt) bool { return now.After(d.paidAt) && now.Sub(d.changedAt) > guessBurst })
	debt.changedAt = now
	if _, ok := debts.users[who.user]; ok || len(debts.users) < maxGuessedUsers {
		debts.users[who.user] = debt
	} else {
		debts.rest = debt
	}
	g.debts.Add(who.ip, debts)
}
