package authcache

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"net/netip"
	"time"

	"github.com/musterhq/muster/sdk"
)

// FreeGuesses is the number of wrong passwords that a remote caller may send in a burst.
const FreeGuesses = 20

const (
	guessInterval   = time.Second // the average time between later guesses
	guessBurst      = FreeGuesses * guessInterval
	maxGuessDelay   = time.Minute
	maxGuessers     = 4096 // addresses
	maxGuessedUsers = 64   // users with a record of their own, for each address
)

// addressDebts holds the failures from one address. A record that is in use is never dropped to
// make room, because a guesser could then clear it by trying other names.
type addressDebts struct {
	users map[uint64]guessDebt
	rest  guessDebt // shared by the users that do not fit
}

type guessDebt struct {
	changedAt time.Time
	paidAt    time.Time // when the failures will have been paid for
	undecided digest    // the last password whose attempt ended without a verdict
}

type guesser struct {
	ip   netip.Addr
	user uint64 // the hash of the name
}

// ErrGuessing refuses a remote caller that has sent too many wrong passwords.
var ErrGuessing = fmt.Errorf("%w: too many failed logins of this user from this address: correct the password, and try again later", sdk.ErrTooManyRequests)

// fromAddress calls verify, unless the caller has sent a password and has failed too often from
// this address. It covers more than the login, because the agent recognizes a password that it has
// seen before without asking the cluster.
func (g *guessLimit) fromAddress(ip netip.Addr, cl *Caller, verify func() error) (err error) {
	if !cl.SentPassword() {
		return verify()
	}
	who := guesser{ip, maphash.String(g.seed, cl.Name)}
	if !g.begin(who, cl.key) {
		return ErrGuessing
	}
	defer func() { g.end(who, cl.key, err) }()
	return verify()
}

// begin reports whether an attempt may start. Each other password that is still being verified
// counts as a failure, because a known password is accepted at once and would overtake the others.
func (g *guessLimit) begin(who guesser, password digest) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	debt := g.debtLocked(who)
	others := len(g.running[who]) - min(g.running[who][password], 1)
	if max(time.Until(debt.paidAt), 0)+time.Duration(others+1)*guessInterval > guessBurst {
		return false
	}
	if g.running[who] == nil {
		g.running[who] = map[digest]int{}
	}
	g.running[who][password]++
	return true
}

// end records the result of an attempt. An abandoned attempt counts as a failure, because its
// slowness has already shown that the password is not a known one. So does an attempt during an
// outage, if the caller keeps changing the password. Repeating such an attempt shows nothing new
// and is free, so that clients with the right password are not locked out after a stall.
func (g *guessLimit) end(who guesser, password digest, err error) {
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
		failed = debt.undecided != password && (abandoned || debt.undecided != digest{})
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
