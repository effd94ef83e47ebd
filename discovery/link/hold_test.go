package link

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// restoreFrom restores a backup as the real command does: the keys keep their revisions.
func (c *centre) restoreFrom(backup *machine.View) {
	c.cut()
	c.member.Replace(c.t, backup, restore.Options{BumpRevision: c.rev() + 1000, MarkCompacted: true})
	c.Client = c.member.Client(c.t)
}

func (c *centre) reconnect() {
	c.heal()
	pass(2 * maxRetry)
}

// holds checks the replica's contents, and the names of its held keys.
func (c *centre) holds(contents, names string) {
	c.t.Helper()
	held := strings.NewReplacer(`"`, "", "/eu/config/", "").Replace(strings.Join(c.cursor().Held.Keys, " "))
	equal(c.t, []any{c.under("/eu/config/"), held}, []any{contents, names})
}

func (c *centre) fill(value string, names ...string) {
	for _, name := range names {
		c.put("/config/"+name, value)
	}
}

func TestLocalWritesAreHeldThroughEveryInterruption(t *testing.T) {
	for name, interrupt := range map[string]func(us, eu *centre, stop func() error){
		"none":         func(*centre, *centre, func() error) {},
		"reconnection": func(_, eu *centre, _ func() error) { eu.cut() },
		"takeover":     func(us, eu *centre, stop func() error) { us.link(eu, config); stop() },
		"restart after compactions": func(us, eu *centre, stop func() error) {
			stop()
			eu.put("/other", "")
			eu.compact()
			us.compact()
			us.link(eu, config)
		},
		"restore of the source": func(_, eu *centre, _ func() error) { eu.restoreFrom(eu.member.View()) },
		"restore of the destination": func(us, eu *centre, stop func() error) {
			stop()
			us.restoreFrom(us.member.View())
			us.link(eu, config)
		},
		"a cursor from release 0.9.0": func(us, eu *centre, stop func() error) {
			stop()
			cursor := us.cursor()
			cursor.Held, cursor.Written = linkstate.Held{}, 0
			us.put(linkstate.KeysState("eu", cursor.To)+"cursor", string(cursor.Encode()))
			us.link(eu, config)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				us, eu := newCentre(t, "us"), newCentre(t, "eu")
				eu.fill("eu", "a", "b")
				stop := us.link(eu, config)
				us.put("/eu/config/a", "us")
				us.put("/eu/config/new", "us")
				eu.fill("2", "b")
				pass(2 * time.Second)
				us.holds("map[a:us b:2 new:us]", "a new")

				interrupt(us, eu, stop)
				eu.fill("3", "b")
				eu.reconnect()
				us.holds("map[a:us b:3 new:us]", "a new")
				equal(t, []any{us.state(), us.cursor().Replaced.IsZero()},
					[]any{"holding", name != "restore of the source"})
				contains(t, us.cursor().Problems(), "start the link once with --accept-source")

				eu.fill("4", "a")
				pass(time.Second)
				us.holds("map[a:4 b:3 new:us]", "new")
				us.link(eu, config, accepting)
				pass(2 * time.Second)
				us.holds("map[a:4 b:3]", "")
				equal(t, []any{us.state(), us.cursor().Problems()}, "[current []]")
			})
		})
	}
}

func TestALeftoverAcceptSourceDoesNotUndoALaterFailover(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.fill("eu", "a")
		stop := us.link(eu, config, accepting)
		us.put("/eu/config/a", "us")
		pass(2 * time.Second)
		us.holds("map[a:us]", "a")
		contains(t, us.cursor().Problems(), "first restart it without")

		for _, changes := range [][]func(*Config){{config, accepting}, {config, accepting}, {config}} {
			stop()
			stop = us.link(eu, changes...)
			pass(2 * time.Second)
			us.holds("map[a:us]", "a")
		}

		stop()
		us.link(eu, config, accepting)
		pass(2 * time.Second)
		us.holds("map[a:eu]", "")
	})
}

func TestARestoredSourceReplacesOnlyOlderValues(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.fill("1", "old", "rewritten", "same")
		backup := eu.member.View()
		us.link(eu, config)
		eu.fill("2", "old", "rewritten", "lost")
		pass(time.Second)

		eu.restoreFrom(backup)
		eu.fill("3", "rewritten")
		eu.reconnect()
		us.holds("map[lost:2 old:2 rewritten:3 same:1]", "lost old")

		eu.restoreFrom(backup)
		eu.reconnect()
		us.holds("map[lost:2 old:2 rewritten:3 same:1]", "lost old rewritten")
		eu.fill("4", "lost", "old")
		pass(time.Second)
		us.holds("map[lost:4 old:4 rewritten:3 same:1]", "rewritten")
	})
}

func TestABackupThatIsAheadOfTheReplicaDoesNotUndoAFailover(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.fill("1", "a", "b", "c")
		us.link(eu, config)
		eu.cut()
		eu.fill("2", "a", "b", "c")
		us.put("/eu/config/a", "us")
		us.put("/eu/config/b", "us")
		eu.restoreFrom(eu.member.View())
		eu.fill("3", "b")
		eu.reconnect()
		us.holds("map[a:us b:us c:2]", "a b")
	})
}

// outages are the ways in which the source's changes reach the link late. Each returns the function
// that ends it.
var outages = map[string]func(us, eu *centre, stop func() error) func(){
	"partition":        func(_, eu *centre, _ func() error) func() { eu.cut(); return eu.heal },
	"silent partition": func(_, eu *centre, _ func() error) func() { return eu.silence() },
	"partition and compactions": func(us, eu *centre, _ func() error) func() {
		eu.cut()
		return func() { us.compact(); eu.compact(); eu.heal() }
	},
	"stopped link": func(us, eu *centre, stop func() error) func() {
		stop()
		return func() { us.link(eu, config) }
	},
}

func TestChangesThatArriveLateDoNotUndoAFailover(t *testing.T) {
	for name, begin := range outages {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				us, eu := newCentre(t, "us"), newCentre(t, "eu")
				eu.fill("1", "again", "changed", "deleted", "other", "slip")
				stop := us.link(eu, config)
				us.put("/eu/config/again", "slip")
				us.put("/eu/config/slip", "slip")
				pass(2 * time.Second)

				// The changes of the source are known to be newer than the slips.
				end := begin(us, eu, stop)
				eu.fill("2", "again", "changed", "new", "other", "slip")
				eu.del("/config/deleted")
				for _, key := range []string{"again", "changed", "deleted", "new"} {
					us.put("/eu/config/"+key, "us")
				}
				pass(3 * time.Second)
				end()
				pass(2 * maxRetry)
				const failover = "map[again:us changed:us deleted:us new:us other:2 slip:2]"
				us.holds(failover, "again changed deleted new")
				equal(t, us.cursor().Overwritten.Keys, "[]")

				eu.cut()
				eu.reconnect()
				us.holds(failover, "again changed deleted new")

				eu.fill("3", "changed")
				pass(time.Second)
				us.holds("map[again:us changed:3 deleted:us new:us other:2 slip:2]", "again deleted new")
				us.link(eu, config, accepting)
				pass(2 * time.Second)
				us.holds("map[again:2 changed:3 new:2 other:2 slip:2]", "")
			})
		})
	}
}

func TestAConnectedSourceReplacesASlipAfterAnyDelay(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.fill("1", "a")
		us.link(eu, config)
		for delay := time.Duration(0); delay < 4*time.Second; delay += 130 * time.Millisecond {
			us.put("/eu/config/a", "slip")
			pass(delay)
			eu.fill(delay.String(), "a")
			pass(100 * time.Millisecond)
			us.holds(fmt.Sprintf("map[a:%v]", delay), "")
		}
	})
}

func TestAHoldEndsWhenNothingIsLeftToKeep(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.fill("eu", "a", "b", "c")
		us.link(eu, config)
		for _, name := range []string{"a", "b", "c", "d"} {
			us.put("/eu/config/"+name, "us")
		}
		pass(2 * time.Second)
		us.put("/eu/config/a", "eu")
		eu.del("/config/b")
		pass(2 * time.Second)
		us.holds("map[a:eu c:us d:us]", "c d")
		us.del("/eu/config/")
		pass(2 * time.Second)
		us.holds("map[a:eu c:eu]", "")
	})
}

func TestAcceptSourceCoversOnlyWhatTheOperatorCouldKnow(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.fill("1", "a")
		backup := eu.member.View()
		us.link(eu, config)()
		us.put("/eu/config/a", "us")
		stop := us.link(eu, config, accepting)
		us.holds("map[a:1]", "")

		// The flag stays in the unit file.
		us.put("/eu/config/a", "us")
		pass(time.Minute)
		us.holds("map[a:us]", "a")
		eu.fill("2", "a")
		pass(time.Second)
		stop()
		us.put("/eu/config/b", "us")
		stop = us.link(eu, config, accepting)
		us.holds("map[a:2 b:us]", "b")
		stop()
		eu.restoreFrom(backup)
		eu.heal()
		us.link(eu, config, accepting)
		us.holds("map[a:2 b:us]", "a b")
	})
}

// A racingConn calls race before it sends the key.
type racingConn struct {
	net.Conn
	key  string
	race func()
}

func (c racingConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(c.key)) {
		c.race()
	}
	return c.Conn.Write(p)
}

func TestALocalWriteDuringAListingIsHeld(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.fill("1", "a", "b")
		us.link(eu, config)()
		eu.fill("2", "a", "b")
		eu.compact()

		race := sync.OnceFunc(func() { us.put("/eu/config/a", "us") })
		dial := func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := us.member.Dial(ctx, addr)
			return racingConn{conn, "/eu/config/a", race}, err
		}
		client, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"us:1"}, Dial: dial})
		us.ok(client, err)
		t.Cleanup(func() { client.Close() })
		us.link(eu, config, func(cfg *Config) { cfg.Client = client })
		us.holds("map[a:us b:2]", "a")
	})
}

func TestManyHeldKeysKeepTheCursorSmallAndTheLinkRunning(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		limited := func(cfg *Config) { cfg.MaxCount = 2 }
		eu.fill("1", "a", "b")
		stop := us.link(eu, config, limited)
		for i := range 100 {
			var txn sdk.Txn
			for k := range 100 {
				txn.Then = append(txn.Then, sdk.OpPut(fmt.Sprint("/eu/config/new/", i, "/", k), nil))
			}
			us.ok(us.Txn(t.Context(), txn))
		}
		pass(2 * time.Second)
		stop()
		eu.fill("2", "a")
		eu.del("/config/b")
		eu.compact()
		us.compact()
		us.link(eu, config, limited)

		cursor := us.cursor()
		equal(t, []any{cursor.Held.Count, cursor.Count, us.under("/eu/config/a")}, "[10000 10001 map[:2]]")
		contains(t, cursor.Problems(), "9995 more")
		if n := len(cursor.Encode()); n > 2000 {
			t.Errorf("the cursor has %d bytes", n)
		}
	})
}
