package link

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

func (c *centre) recordHost(node, addr string) {
	c.put(hostrecord.AddressKey(node), string(hostrecord.Encode(hostrecord.Address{Addr: addr})))
}

func TestAddressesAreReplicatedAndOutliveAReplacedSource(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.recordHost("h1", "10.2.0.1")
		eu.recordHost("h2", "10.2.0.2")
		us.link(eu)
		us.mirrors(eu)
		eu.recordHost("h1", "10.2.0.9")
		eu.del(hostrecord.AddressKey("h2"))
		pass(time.Second)
		us.mirrors(eu)

		eu.bootstrapAgain()
		eu.ok(linkstate.SetName(t.Context(), eu.Client, "eu", false))
		eu.heal()
		pass(time.Minute)
		equal(t, us.cursor().Replaced.IsZero(), false)
		contains(t, us.under(linkstate.Key("eu", hostrecord.AddressPrefix)), "10.2.0.9")
		pass(linkstate.HoldDeletes)
		us.mirrors(eu)
	})
}

func TestAddressesAreAddedToAReplicaOfAnEarlierRelease(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.recordHost("h1", "10.2.0.1")
		eu.register(1, "10.2.0.7")
		eu.register(2, "10.2.0.8")
		stop := us.link(eu)
		for _, deregister := range []bool{false, true} {
			// Leave the replica as release 0.3.0 writes it.
			_ = stop()
			key, cursor := linkstate.Key("eu", hostrecord.AddressKey("h1")), us.cursor()
			*cursor.Sum -= uint16(entryOf(key, change{value: []byte(us.under(key)[""])}).sum)
			cursor.Addresses = false
			us.del(key)
			us.put(linkstate.CursorKey("eu"), string(cursor.Encode()))
			if deregister {
				// A missing address must not count as a sign that the source was replaced.
				eu.del(web(2).InstanceKey())
			}
			stop = us.link(eu)
			us.mirrors(eu)
			equal(t, us.cursor().Replaced.IsZero(), true)
		}
	})
}
