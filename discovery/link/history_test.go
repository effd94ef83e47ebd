package link

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// restore simulates a restore from a backup with the given keys. The new cluster has a new history
// ID and a higher revision, and its past revisions are compacted.
func (c *centre) restore(backup map[string]string) {
	rev := c.rev()
	c.bootstrapAgain()
	for c.rev() < rev {
		c.put("/other", "")
	}
	for key, value := range backup {
		c.put("/"+key, value)
	}
	c.compact()
	c.heal()
	pass(2 * maxRetry)
}

func TestOnlyTheHistoryIDRevealsSomeRestores(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		backup := eu.under("/")
		eu.put("/config/a", "1")
		us.link(eu, config)
		eu.restore(backup)
		equal(t, []any{us.under("/eu/config/"), us.state()}, "[map[a:1] holding]")

		eu.put("/config/a", "2")
		pass(time.Second)
		equal(t, us.state(), "current")
		eu.del("/config/a")
		pass(time.Second)
		equal(t, []any{us.under("/eu/config/"), us.state()}, "[map[a:2] holding]")
	})
}

func TestHeldDeletesNeverKeepADrain(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		on := func(node string) func(*registry.Instance) { return func(in *registry.Instance) { in.Node = node } }
		eu.register("a", "10.2.0.1")
		eu.register("b", "10.2.0.1", on("h2"))
		backup := eu.under("/")
		eu.register("drained", "10.2.0.1")
		eu.register("host-drained", "10.2.0.1", on("h2"))
		eu.register("failing", "10.2.0.1")
		eu.register("new", "10.2.0.1")
		eu.fail("failing")
		eu.put(registry.ServiceKey("default", "web"), "{}")
		for _, key := range []string{
			web("a").OverrideKey(), web("drained").OverrideKey(), registry.NodeOverrideKey("h2"),
		} {
			eu.put(key, `{"admin":"drain"}`)
		}
		stop := us.link(eu)
		equal(t, us.serving(), "[new]")

		eu.restore(backup)
		stop()
		us.link(eu)
		l, serving := us.seen()
		equal(t, []any{serving, l.State(), l.Stale, us.cursor().Count}, "[[a b new] holding true 4]")
		equal(t, len(us.under(linkstate.Key("eu", registry.ServiceKey("default", "web")))), 1)

		eu.register("failing", "10.2.0.1")
		eu.register("new", "10.2.0.1")
		pass(time.Second)
		l, serving = us.seen()
		equal(t, []any{serving, l.State(), l.Stale}, "[[a b failing new] current false]")
		// This creates a health record. The link must not mistake it for a record that was kept
		// because deletes are delayed.
		eu.fail("c")
		pass(time.Second)
		eu.register("c", "10.2.0.1")
		eu.del(web("new").InstanceKey())
		pass(time.Second)
		equal(t, us.serving(), "[a b failing]")
	})
}

func TestALocalEditIsNoRestore(t *testing.T) {
	want := map[string]string{"changed": "map[a:hotfix]", "deleted": "map[a:1]", "added": "map[a:1 x:]"}
	for name, edit := range map[string]func(*centre){
		"changed": func(c *centre) { c.put("/eu/config/a", "hotfix") },
		"deleted": func(c *centre) { c.del("/eu/config/a") },
		"added":   func(c *centre) { c.put("/eu/config/x", "") },
	} {
		for _, compacted := range []bool{false, true} {
			t.Run(fmt.Sprint(name, compacted), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					us, eu := newCentre(t, "us"), newCentre(t, "eu")
					eu.put("/config/a", "1")
					eu.put("/config/b", "1")
					us.link(eu, config)()
					edit(us)
					eu.del("/config/b")
					if compacted {
						eu.compact()
					}
					us.link(eu, config)
					equal(t, []any{us.under("/eu/config/"), us.cursor().Holding()}, []any{want[name], ""})
				})
			})
		}
	}
}

// The history ID alone cannot detect every replaced source. It stays the same when a disk is rolled
// back to an earlier state, and etcd has no history ID at all.
func TestAReplacedSourceIsRecognisedWithoutAHistoryID(t *testing.T) {
	for name, history := range map[string]func(*centre){
		"the revision went back":       func(*centre) {},
		"the last change is missing":   func(c *centre) { c.put("/other", ""); c.put("/other", "") },
		"the last change differs":      func(c *centre) { c.put("/other", ""); c.put("/config/old", "2"); c.del("/config/old") },
		"a compacted older key is new": func(c *centre) { c.put("/config/new", ""); c.put("/other", ""); c.compact() },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				us, eu := newCentre(t, "us"), newCentre(t, "eu")
				eu.put("/other", "")
				eu.put("/config/old", "1")
				us.link(eu, config)()
				cursor := us.cursor()
				cursor.Source.History = historyid.ID{}
				us.put(linkstate.KeysState("eu", cursor.To)+"cursor", string(cursor.Encode()))
				eu.bootstrapAgain()
				eu.put(linkstate.IDKey, cursor.Source.ID)
				eu.put(linkstate.NameKey, "eu")
				history(eu)
				eu.heal()
				us.link(eu, config)
				equal(t, []any{us.under("/eu/config/")["old"], us.state()}, "[1 holding]")
			})
		})
	}
}

func TestACursorOfAnEarlierReleaseResumesAndGainsTheHistory(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.register(1, "10.2.0.1")
		us.link(eu)()
		c := us.cursor()
		history := c.Source.History
		c.Source.History, c.Sum = historyid.ID{}, nil
		us.put(linkstate.CursorKey("eu"), string(c.Encode()))
		eu.del(web(1).InstanceKey())
		us.link(eu)
		us.mirrors(eu)
		equal(t, []any{history.Known(), us.cursor().Source.History}, []any{true, history})
		// The previous release rejects cursors of any other version.
		contains(t, us.under(linkstate.CursorKey("eu"))[""], `"v":1,`)
	})
}

func TestADamagedCursorIsRebuiltAndALaterOneRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.register(1, "10.2.0.1")
		us.put(linkstate.CursorKey("eu"), `{"v":2}`)
		contains(t, us.link(eu)(), "dc forget eu")
		us.put(linkstate.CursorKey("eu"), `{"v":`)
		us.link(eu)
		us.mirrors(eu)
		equal(t, us.state(), "current")
	})
}

func TestRestoredDestinationIsNotMistakenForForgotten(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		backup := us.under("/")
		eu.register(1, "10.2.0.1")
		client, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"us:1"}, Dial: us.dial})
		us.ok(client, err)
		defer client.Close()
		stop := us.link(eu, func(cfg *Config) { cfg.Client = client })
		us.restore(backup)
		pass(lockTTL + maxRetry)
		us.mirrors(eu)

		us.ok(linkstate.Forget(t.Context(), us.Client, "eu"))
		pass(2 * maxRetry)
		equal(t, stop(), ErrForgotten)
	})
}

func TestAnEndpointOfAnotherClusterIsIgnoredAndReported(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, other := newCentre(t, "us"), newCentre(t, "eu"), newCentre(t, "other")
		other.del(linkstate.NameKey)
		other.register("stranger", "10.9.0.1")
		other.cut()
		eu.register(1, "10.2.0.1")
		both := func(cfg *Config) {
			cfg.Source.Endpoints = []string{"other:1", "eu:1"}
			cfg.Source.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				return map[string]*centre{"other:1": other, "eu:1": eu}[addr].dial(ctx, addr)
			}
		}
		us.link(eu, both)
		pass(linkstate.Heartbeat)
		us.mirrors(eu)
		other.heal()
		eu.cut()
		pass(time.Minute)
		us.mirrors(eu)
		contains(t, us.cursor().Error, "correct --from")
		eu.heal()
		eu.register(2, "10.2.0.2")
		pass(2 * linkstate.Heartbeat)
		us.mirrors(eu)
		equal(t, []any{us.state(), us.cursor().Holding()}, "[current ]")
	})
}

func TestChooseSource(t *testing.T) {
	at := func(lineage, history uint64, name string) endpointIdentity {
		return endpointIdentity{Name: name, Cluster: 1, History: historyid.ID{Lineage: lineage, History: history}}
	}
	known, drill, stranger, named := at(1, 1, "eu"), at(1, 2, ""), at(3, 3, ""), at(4, 4, "eu")
	down := endpointIdentity{err: errors.New("down")}
	for _, c := range []struct {
		endpoints []endpointIdentity
		want      uint64
	}{
		{[]endpointIdentity{drill, drill, known}, 1},
		{[]endpointIdentity{stranger, stranger, drill}, 2},
		{[]endpointIdentity{stranger, stranger, down}, 3},
		{[]endpointIdentity{stranger, stranger, named}, 4},
		{[]endpointIdentity{drill, named, named}, 4},
		{[]endpointIdentity{stranger, down}, 0},
		{[]endpointIdentity{down, down}, 0},
	} {
		survey := binding.TakeSurvey(t.Context(), func(_ context.Context, endpoint string) binding.Answer {
			if a := c.endpoints[endpoint[0]-'a']; a.err == nil {
				return binding.Answer{Identity: marked(a.Identity)}
			}
			return binding.Answer{}
		}, []string{"a", "b", "c"}[:len(c.endpoints)], nil)
		got, found := chooseSource(c.endpoints, survey, known.Identity)
		equal(t, []any{got.History.History, found}, []any{c.want, c.want != 0})
	}
}

func TestAnOverlapThatBeginsLaterIsReportedWithinAHeartbeat(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.link(eu, config, func(cfg *Config) { cfg.Warnings = func() []string { return []string{"certificate expired"} } })
		equal(t, []any{us.state(), us.cursor().Problems()}, "[current [certificate expired]]")
		eu.link(us, keys("/shared/", "/config/us/"))
		pass(linkstate.Heartbeat)
		equal(t, us.state(), "stuck")
		contains(t, us.cursor().Error, "overlaps")
		eu.ok(linkstate.Forget(t.Context(), eu.Client, "us"))
		pass(2 * maxRetry)
		equal(t, us.state(), "current")
	})
}

// The cursor must be valid after every transaction, because another replicator may take over at any
// point.
func TestAListingInSeveralTransactionsIsMarkedUntilItIsComplete(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.link(eu, config)()
		for i := range 3 {
			eu.put(fmt.Sprint("/config/", i), oversized[:600<<10])
		}
		eu.compact()
		first, listed := us.rev(), us.cursor().Source.Revision
		us.link(eu, config)
		partial := 0
		for rev := first; rev <= us.rev(); rev++ {
			copies, _, err := linkstate.KeyCopies(t.Context(), us.Client, sdk.WithRev(rev))
			us.ok(copies, err)
			if n := len(us.under("/eu/config/", sdk.WithRev(rev), sdk.WithKeysOnly())); n == 1 || n == 2 {
				partial++
				equal(t, []any{copies[0].Relist, copies[0].Source.Revision}, []any{true, listed})
			}
		}
		equal(t, []any{partial, us.cursor().Relist, us.cursor().Count}, "[2 false 3]")
	})
}

func TestARevisionThatArrivesInFragmentsIsCopiedWhole(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		for i := range 40 {
			eu.put(fmt.Sprint("/config/", i, strings.Repeat("k", 64<<10)), "")
		}
		us.link(eu, config)
		equal(t, us.cursor().Count, 40)
		eu.del("/config/")
		pass(time.Second)
		equal(t, len(us.under("/eu/config/")), 0)
	})
}
