package recipes

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// Clients move money between two accounts with sdk.Update. Each transfer also increments the
// ledger and the caller's own count.
const (
	bankPrefix = "bank/"
	accountA   = bankPrefix + "a"
	accountB   = bankPrefix + "b"
	ledgerKey  = bankPrefix + "ledger"
)

func countKey(who string) string { return bankPrefix + "by/" + who }

func openBank(t *testing.T, admin *clientv3.Client) {
	t.Helper()
	for _, key := range []string{accountA, accountB, ledgerKey} {
		harness.Put(t, admin, key, "0")
	}
}

// amount parses a stored number. It returns 0 for a missing key.
func amount(value []byte) int64 {
	n, _ := strconv.ParseInt(string(value), 10, 64)
	return n
}

// transfer makes one transfer with sdk.Update. The only acceptable cause of failure is that ctx has
// ended, because this test never compacts the store.
func (w *worker) transfer(ctx context.Context, who string, _ bool) error {
	sum := rand.Int64N(100) - 50
	changes := map[string]int64{accountA: sum, accountB: -sum, ledgerKey: 1, countKey(who): 1}
	_, err := sdk.Update(ctx, w.client, []string{accountA, accountB, ledgerKey, countKey(who)}, func(values map[string][]byte) error {
		if amount(values[accountA])+amount(values[accountB]) != 0 {
			w.violation(who, "sdk.Update read the accounts as %s and %s", values[accountA], values[accountB])
		}
		for key, change := range changes {
			values[key] = strconv.AppendInt(nil, amount(values[key])+change, 10)
		}
		return nil
	})
	switch {
	case err == nil:
		w.report(recipeEvent{Event: "transferred", Who: who, At: clock()})
		harness.Pause(rand.N(20 * time.Millisecond))
	case !isOver(ctx):
		w.violation(who, "sdk.Update gave up: %v", err)
	case errors.Is(err, sdk.ErrUnknownOutcome):
		w.report(recipeEvent{Event: "perhaps transferred", Who: who, At: clock(), Err: err.Error()})
	}
	return err
}

// followLedger watches the ledger key as a typed cached value, with a decoder that rejects odd
// numbers. The cached value must never be odd, must never decrease, and must eventually catch up
// with the store.
func (w *worker) followLedger(ctx context.Context) {
	cfg := cache.ValueConfig[int64]{
		Client: w.client, Key: ledgerKey,
		Validate: func(n int64) error { return harness.Either(n%2 == 0, nil, fmt.Errorf("%d is odd", n)) },
	}
	ledger, err := cache.OpenValue(ctx, cfg)
	for errors.Is(err, cache.ErrInvalidValue) { // OpenValue fails if the first value is odd
		harness.Pause(5 * time.Millisecond)
		ledger, err = cache.OpenValue(ctx, cfg)
	}
	if err != nil {
		w.violation(w.Name, "cache.OpenValue: %v", err)
		return
	}
	defer ledger.Close()
	var last int64
	for n := range ledger.Changes(ctx) {
		if n < last || n%2 != 0 {
			w.violation(w.Name, "the typed value went from %d to %d", last, n)
		}
		last = n
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), harness.WaitTimeout)
	defer cancel()
	r, err := w.client.Get(ctx, ledgerKey)
	kv, _ := r.First()
	for n := range ledger.Changes(ctx) {
		if err == nil && n >= amount(kv.Value)/2*2 {
			return
		}
	}
	w.violation(w.Name, "the typed value stays at %d; the store has %q (%v)", ledger.Get(), kv.Value, err)
}

// transfers counts each caller's transfers by their reported outcome.
type transfers map[string]struct{ applied, unknown int64 }

func (r transfers) add(e recipeEvent) {
	n := r[e.Who]
	switch e.Event {
	case "transferred":
		n.applied++
	case "perhaps transferred":
		n.unknown++
	default:
		return
	}
	r[e.Who] = n
}

// check verifies that each successful transfer was applied once, and that no failed transfer was
// applied.
func (r transfers) check(t *testing.T, admin *clientv3.Client) {
	t.Helper()
	stored := map[string]int64{}
	for _, kv := range harness.Get(t, admin, bankPrefix, clientv3.WithPrefix()).Kvs {
		stored[string(kv.Key)] = amount(kv.Value)
	}
	var total int64
	for who, n := range r {
		count := stored[countKey(who)]
		if count < n.applied || count > n.applied+n.unknown {
			t.Errorf("%s has %d transfers in the store; %d succeeded and %d had an unknown outcome", who, count, n.applied, n.unknown)
		}
		total += count
	}
	if total == 0 || total != stored[ledgerKey] || stored[accountA]+stored[accountB] != 0 {
		t.Errorf("the account balances are wrong after %d transfers: %v", total, stored)
	}
	t.Logf("%d transfers", total)
}
