package link

import (
	"context"
	"net"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// through configures a link with two endpoints, "a:1" and "b:1", which lead to the given data
// centres.
func through(a, b *centre) func(*Config) {
	return func(cfg *Config) {
		cfg.Source.Endpoints = []string{"a:1", "b:1"}
		cfg.Source.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return map[string]*centre{"a:1": a, "b:1": b}[addr].dial(ctx, addr)
		}
	}
}

func TestANewLinkPrefersTheNamedCluster(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, other := newCentre(t, "us"), newCentre(t, "eu"), newCentre(t, "other")
		other.del(linkstate.NameKey)
		other.register("stranger", "10.9.0.1")
		eu.register(1, "10.2.0.1")
		eu.cut()
		us.link(eu, through(other, eu))
		pass(time.Minute)
		equal(t, us.state(), "new")
		eu.heal()
		pass(time.Minute)
		us.mirrors(eu)
		contains(t, us.cursor().Warnings, "another cluster answers at a:1")
	})
}

func TestALinkLeavesItsSourceForANamesakeOnlyIfAccepted(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, namesake := newCentre(t, "us"), newCentre(t, "eu"), newCentre(t, "eu")
		namesake.register("stranger", "10.9.0.1")
		namesake.cut()
		eu.register(1, "10.2.0.1")
		stop := us.link(eu, through(eu, namesake))
		pass(linkstate.Heartbeat)
		namesake.heal()
		pass(2 * linkstate.Heartbeat)
		contains(t, us.cursor().Warnings, "another cluster answers at b:1")
		eu.cut()
		pass(time.Minute)
		stop()
		us.link(eu, through(eu, namesake))
		pass(time.Minute)
		us.mirrors(eu)
		contains(t, us.cursor().Error, "--accept-source")

		us.link(eu, through(eu, namesake), accepting) // this replicator is a standby
		pass(2 * time.Minute)
		us.mirrors(namesake)
	})
}

func TestALinkFollowsANewClusterAtItsKnownEndpoint(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, down := newCentre(t, "us"), newCentre(t, "eu"), newCentre(t, "down")
		down.cut()
		us.link(eu, through(down, eu))
		pass(linkstate.Heartbeat)
		eu.bootstrapAgain()
		eu.ok(linkstate.SetName(t.Context(), eu.Client, "eu", false))
		eu.register(1, "10.2.0.1")
		eu.heal()
		pass(time.Minute)
		us.mirrors(eu)
	})
}

func TestALinkFollowsAnUnnamedClusterAtItsKnownEndpoint(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, down := newCentre(t, "us"), newCentre(t, "eu"), newCentre(t, "down")
		down.cut()
		us.link(eu, through(down, eu))
		pass(linkstate.Heartbeat)
		eu.bootstrapAgain()
		eu.register(1, "10.2.0.1")
		eu.heal()
		pass(time.Minute)
		us.mirrors(eu)
	})
}

func TestALinkFollowsTheRestoreOfABackupWithoutALineage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, down := newCentre(t, "us"), newCentre(t, "eu"), newCentre(t, "down")
		down.cut()
		us.link(eu)()
		cursor := us.cursor()
		both := []string{"a:1", "b:1"}
		cursor.Endpoints = binding.Endpoints{Known: both, Configured: both}
		cursor.Source.History = historyid.ID{Lineage: 1, History: 1}
		us.put(linkstate.CursorKey("eu"), string(cursor.Encode()))
		eu.register(1, "10.2.0.1")
		us.link(eu, through(down, eu))
		pass(time.Minute)
		us.mirrors(eu)
	})
}

func TestACopyThatAnEarlierReleaseHoldsIsNotCurrent(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.link(eu)()
		cursor := us.cursor()
		cursor.Replaced = time.Now()
		// A cursor written by this release includes the number of outdated records that the replica
		// still keeps. That number is 0 here, so the replica is current.
		equal(t, cursor.State(time.Now()), linkstate.StateCurrent)
		cursor.Sum = nil
		us.put(linkstate.CursorKey("eu"), string(cursor.Encode()))
		pass(time.Second)
		l, _ := us.seen()
		equal(t, []any{l.State(), l.Stale}, "[holding true]")
	})
}

func TestALinkThatStartsInAFullStoreRemovesFailuresAndSaysStuck(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.register(1, "10.2.0.1")
		eu.register(2, "10.2.0.2")
		us.link(eu)()
		us.alarm(pb.AlarmRequest_ACTIVATE)
		eu.fail(1)
		us.link(eu)
		pass(time.Second)
		l, serving := us.seen()
		equal(t, []any{serving, l.State(), l.Stale, us.cursor().Count}, "[[2] stuck true 1]")
		contains(t, l.Error, "this cluster is full")

		us.alarm(pb.AlarmRequest_DEACTIVATE)
		pass(linkstate.Heartbeat)
		us.mirrors(eu)
		l, _ = us.seen()
		equal(t, []any{l.State(), l.Stale}, "[current false]")
	})
}

func TestAcceptingASourceInAFullStore(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.register(1, "10.2.0.1")
		eu.register(2, "10.2.0.2")
		us.link(eu)()
		us.alarm(pb.AlarmRequest_ACTIVATE)
		eu.bootstrapAgain()
		eu.register(1, "10.2.0.1")
		eu.heal()
		us.link(eu, accepting)
		pass(time.Minute)
		equal(t, us.serving(), "[1]")
	})
}

func TestACursorWithoutEndpointsFollowsARestore(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu, down := newCentre(t, "us"), newCentre(t, "eu"), newCentre(t, "down")
		down.cut()
		us.link(eu)()
		cursor := us.cursor()
		cursor.Endpoints, cursor.Source.History = binding.Endpoints{}, historyid.ID{}
		cursor.Source.Cluster++ // a restored cluster has a new cluster ID but keeps linkstate.IDKey
		us.put(linkstate.CursorKey("eu"), string(cursor.Encode()))
		eu.register(1, "10.2.0.1")
		us.link(eu, through(down, eu))
		pass(time.Minute)
		us.mirrors(eu)
	})
}
