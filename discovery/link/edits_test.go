package link

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry/linkstate"
)

func TestLocalWritesDuringAnOutageAreHeldAndDeletionsAreRepaired(t *testing.T) {
	const all, deleted = "added changed remote", `["/eu/config/deleted"]`
	for name, c := range map[string]struct {
		restarted, compacted, rebuilt bool
		held, want                    string
	}{
		"reconnected":                      {held: "added changed", want: deleted},
		"source rebuilt":                   {rebuilt: true, compacted: true, held: all, want: deleted},
		"link restarted":                   {restarted: true, rebuilt: true, held: all, want: deleted},
		"link restarted without a history": {restarted: true, compacted: true, held: "added changed", want: deleted},
		// Nothing tells a local deletion from a key that only the new source has.
		"nothing to compare with": {
			restarted: true, compacted: true, rebuilt: true, held: all, want: "[]",
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				us, eu := newCentre(t, "us"), newCentre(t, "eu")
				fill := func() {
					for _, key := range []string{"changed", "deleted", "remote", "agreed"} {
						eu.put("/config/"+key, "eu")
					}
				}
				fill()
				stop := us.link(eu, config)
				eu.cut()
				us.put("/eu/config/changed", "us")
				us.put("/eu/config/added", "us")
				us.put("/eu/config/agreed", "both")
				us.del("/eu/config/deleted")
				pass(20 * time.Second)
				if c.compacted {
					us.compact()
				}
				if c.restarted {
					stop()
					us.link(eu, config)
				}
				if c.rebuilt {
					eu.bootstrapAgain()
					fill()
				}
				eu.put("/config/remote", "new")
				eu.put("/config/agreed", "both")
				eu.heal()
				pass(20 * time.Second)
				remote := "new"
				if c.rebuilt { // nothing shows that an unrelated cluster's value is newer
					remote = "eu"
				}
				us.holds("map[added:us agreed:both changed:us deleted:eu remote:"+remote+"]", c.held)
				equal(t, us.cursor().Overwritten.Keys, c.want)
				contains(t, us.cursor().Problems(), `"/eu/config/changed"`)
			})
		})
	}
}

func TestLocalWritesThatRaceWithTheSourceAreNamed(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		stop := us.link(eu, config)
		for _, value := range []string{"1", "2"} {
			for _, key := range []string{"a", "b", "c"} {
				eu.put("/config/"+key, value)
			}
			pass(time.Second)
		}
		equal(t, us.cursor().Problems(), "[]")
		us.put("/eu/config/a", "us")
		us.put("/eu/config/b", "us")
		eu.put("/config/a", "3")
		pass(minWriteInterval)
		eu.del("/config/")
		pass(time.Second)
		stop()
		us.link(eu, config)
		equal(t, us.cursor().Overwritten.Keys, `["/eu/config/b" "/eu/config/a"]`)
	})
}

func TestRestartedLinkFindsChangesFromBeforeItsLastWrite(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		for _, key := range []string{"changed", "remote", "removed"} {
			eu.put("/config/"+key, "eu")
		}
		stop := us.link(eu, config)
		us.put("/eu/config/added", "us")
		us.put("/eu/config/changed", "us")
		eu.put("/config/other", "eu")
		pass(2 * minWriteInterval)
		stop()
		eu.put("/config/changed", "new")
		eu.put("/config/remote", "new")
		eu.del("/config/removed")
		us.link(eu, config)
		us.holds("map[added:us changed:us other:eu remote:new]", "added changed")
	})
}

func TestChangeThatWasCopiedToTheSourceIsNotNamedLater(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.put("/config/primary", "eu")
		us.link(eu, config)()
		us.put("/eu/config/primary", "us")
		eu.put("/config/primary", "us")
		us.link(eu, config)()
		eu.put("/config/primary", "eu")
		eu.compact()
		us.link(eu, config)
		pass(5 * time.Second)
		equal(t, us.under("/eu/config/primary"), "map[:eu]")
		equal(t, us.cursor().Problems(), "[]")
	})
}

func TestOverwrittenKeysAreBoundedAndExpire(t *testing.T) {
	var o linkstate.Overwritten
	now := time.Now()
	for i := range 9 {
		o = o.Add(now, fmt.Sprint(i), fmt.Sprint(i+1))
	}
	contains(t, o.Add(now.Add(23*time.Hour)).Problem(), `"8", "9", "7", "6", "5" and others`)
	equal(t, o.Add(now.Add(24*time.Hour)).Problem(), "")
}
