package link

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

var config = keys("/config/", "/eu/config/")

// The test records the source's keys at each revision. Every state of the replica must equal the
// recorded keys at the cursor's revision.
func TestReplicaMatchesTheModelAtItsCursor(t *testing.T) {
	bubble(t, func(t *testing.T) {
		seed := rand.Uint64()
		t.Log("seed", seed)
		rnd := rand.New(rand.NewPCG(seed, 0))
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		replicators := []func() error{us.link(eu, config), us.link(eu, config)}
		first, state := us.rev(), map[string]string{}
		model := map[int64]map[string]string{eu.rev(): {}}
		for step := range 400 {
			switch rnd.IntN(24) {
			case 0:
				eu.cut()
			case 1, 2:
				eu.heal()
				pass(3 * time.Second)
			case 3:
				eu.compact()
			case 4:
				us.ok(nil, replicators[0]())
				replicators = append(replicators[1:], us.link(eu, config))
			case 5:
				eu.del("/config/")
				clear(state)
			default:
				k, value := rnd.Perm(12), fmt.Sprint(step)
				a, b, gone := fmt.Sprint(k[0]), fmt.Sprint(k[1]), fmt.Sprint(k[2])
				eu.ok(eu.Txn(t.Context(), sdk.Txn{Then: []sdk.Op{
					sdk.OpPut("/config/"+a, []byte(value)), sdk.OpPut("/config/"+b, []byte(value)), sdk.OpDelete("/config/" + gone),
				}}))
				state[a], state[b] = value, value
				delete(state, gone)
				pass(time.Duration(rnd.IntN(12)) * time.Millisecond)
			}
			model[eu.rev()] = maps.Clone(state)
		}
		eu.heal()
		pass(15 * time.Second)
		equal(t, us.under("/eu/config/"), state)
		var last int64
		for rev, end := first, us.rev(); rev <= end; rev++ {
			copies, _, err := linkstate.KeyCopies(t.Context(), us.Client, sdk.WithRev(rev))
			us.ok(copies, err)
			at := copies[0].Source.Revision
			if at < last || copies[0].Holding() != "" {
				t.Fatalf("after revision %d the cursor is %+v", last, copies[0])
			}
			last = at
			equal(t, us.under("/eu/config/", sdk.WithRev(rev)), model[at])
		}
	})
}

// In each case, the source cluster is replaced by one with the same cluster ID.
func TestDeletesOfAReplacedSourceWaitForItsAcceptance(t *testing.T) {
	for name, c := range map[string]struct{ noID, sameID, ahead, compacted bool }{
		"bootstrapped again":              {ahead: true, compacted: true},
		"restored":                        {sameID: true},
		"restored and ahead":              {sameID: true, ahead: true},
		"restored, ahead and compacted":   {sameID: true, ahead: true, compacted: true},
		"without an id, ahead":            {noID: true, ahead: true},
		"without an id, ahead, compacted": {noID: true, ahead: true, compacted: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				us, eu := newCentre(t, "us"), newCentre(t, "eu")
				id := eu.under(linkstate.IDKey)[""]
				if c.noID {
					eu.del(linkstate.IdentityPrefix)
				}
				eu.put("/config/old", "1")
				// --accept-source has no effect if it is given before the source is replaced.
				stop := us.link(eu, config, accepting)
				eu.bootstrapAgain()
				if c.sameID {
					eu.put(linkstate.IDKey, id)
					eu.put("/config/new", "2")
				}
				for c.ahead && eu.rev() < 10 {
					eu.put("/other", "")
				}
				if !c.sameID {
					eu.put("/config/new", "2")
				}
				if c.compacted {
					eu.compact()
				}
				eu.heal()
				pass(15 * time.Second)
				equal(t, us.under("/eu/config/"), "map[new:2 old:1]")
				contains(t, us.cursor().Holding(), "--accept-source")

				stop()
				us.link(eu, config)

				// Start a standby replicator with --accept-source. The option must also take effect
				// in the active replicator.
				us.link(eu, config, accepting)
				pass(2 * time.Second)
				equal(t, us.under("/eu/config/"), "map[new:2]")

				eu.bootstrapAgain()
				eu.heal()
				pass(15 * time.Second)
				if name == "restored" {
					pass(linkstate.HoldDeletes)
				}
				equal(t, us.under("/eu/config/"), "map[new:2]")
				contains(t, us.cursor().Holding(), "--accept-source")
			})
		})
	}
}

func TestLeasedKeysAreCopiedOnlyOnRequest(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.put("/config/a", "1")
		stop := us.link(eu, config)
		session, err := sdk.NewSession(t.Context(), eu.Client)
		eu.ok(session, err)
		eu.put("/config/a", "2", sdk.WithLease(session.Lease()))
		pass(time.Second)
		equal(t, us.under("/eu/config/"), "map[]")
		stop()
		us.link(eu, config, func(cfg *Config) { cfg.Leased = true })
		equal(t, us.under("/eu/config/"), "map[a:2]")
		session.Close(t.Context())
		pass(time.Second)
		equal(t, us.under("/eu/config/"), "map[]")
	})
}

func TestLargeListingsAndRevisionsArrive(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		for i := range 40 {
			var txn sdk.Txn
			for k := range 125 {
				txn.Then = append(txn.Then, sdk.OpPut(fmt.Sprintf("/config/%d/%d\xff", i/8, i*125+k), []byte(strings.Repeat("x", 300))))
			}
			eu.ok(eu.Txn(t.Context(), txn))
		}
		us.link(eu, config, func(cfg *Config) { cfg.Source.MaxMsgSize, cfg.MaxBytes = 1<<20, 2<<20 })
		equal(t, us.under("/eu/config/"), eu.under("/config/"))
		before := us.rev()
		eu.del("/config/0/")
		pass(time.Second)
		equal(t, []any{us.rev() - before, us.cursor().Count}, "[1 4000]")
		eu.put("/config/big", strings.Repeat("x", 900<<10))
		pass(time.Second)
		contains(t, us.cursor().Error, "--max-bytes")
	})
}
