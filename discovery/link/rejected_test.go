package link

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// oversized is small enough for a put in the source, but too large for the link's transaction.
var oversized = strings.Repeat("x", 1536<<10-200)

func (c *centre) state() string { return c.cursor().State(time.Now()) }

// seen returns a catalog's view of the link to the data centre "eu", and of the serving instances
// of the service "web" there.
func (c *centre) seen() (l catalog.Link, serving []string) {
	c.t.Helper()
	s, err := new(catalog.Snapshot).ReadLinks(c.t.Context(), c.Client, catalog.ServiceName{}, "eu")
	c.ok(s, err)
	there, err := s.In("eu")
	c.ok(there, err)
	if v := there.Service("default", "web"); v != nil {
		for _, i := range v.Instances {
			if i.Serving {
				serving = append(serving, i.Instance.ID)
			}
		}
	}
	l, _ = s.Link("eu")
	return l, serving
}

func (c *centre) serving() []string {
	_, ids := c.seen()
	return ids
}

// restrict enables authentication, and returns a client of the user "link", without permissions.
func (c *centre) restrict() *sdk.Client {
	c.Client = c.member.EnableAuth(c.t, "link")
	return c.member.Login(c.t, "link")
}

func (c *centre) grant(kind authpb.Permission_Type, prefixes ...string) {
	membertest.Grant(c.t, c.Client, "link", kind, prefixes...)
}

func (c *centre) alarm(action pb.AlarmRequest_AlarmAction) {
	r, err := c.Get(c.t.Context(), "any")
	c.ok(r, err)
	c.ok(pb.NewMaintenanceClient(c.Conn()).Alarm(c.t.Context(), &pb.AlarmRequest{Action: action, MemberID: r.Header.MemberID, Alarm: pb.AlarmType_NOSPACE}))
}

func TestAnOversizedValueIsSkippedAndNamed(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.put("/config/big", "small")
		stop := us.link(eu, config)
		eu.put("/config/a", "1")
		eu.ok(eu.Put(t.Context(), "/config/big", []byte(oversized)))
		eu.put("/config/z", "1")
		pass(time.Second)
		for range 2 { // the second replicator reaches the same state as the first
			equal(t, us.under("/eu/config/"), "map[a:1 z:1]")
			equal(t, []any{us.state(), us.cursor().Count, us.cursor().Outdated}, "[partial 2 0]")
			contains(t, us.cursor().Problems(), `"/config/big" is not replicated`)
			contains(t, us.cursor().Problems(), "--max-request-bytes")
			stop()
			stop = us.link(eu, config)
			pass(linkstate.StaleAfter)
		}
		eu.del("/config/a")
		pass(time.Second)
		// The skipped key must not make the link conclude that the source cluster was restored.
		equal(t, us.under("/eu/config/"), "map[z:1]")
		eu.del("/config/big")
		pass(time.Second)
		equal(t, []any{us.state(), us.cursor().Problems()}, "[current []]")
	})
}

func TestAHugeKeyDoesNotBloatTheCursor(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.link(eu, config)
		eu.put("/config/"+oversized[:1200<<10], "1")
		pass(time.Second)
		eu.cut()
		eu.heal()
		pass(linkstate.StaleAfter)
		equal(t, []any{us.state(), us.cursor().Count, us.cursor().Holding()}, "[current 1 ]")
	})
}

func TestAnInstanceWhoseHealthOrDrainIsRejectedGetsNoTraffic(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		for id := range 3 {
			eu.register(id, "10.2.0.1")
		}
		us.link(eu)
		eu.ok(eu.Put(t.Context(), web(0).HealthKey(), []byte(oversized)))
		eu.ok(eu.Put(t.Context(), web(1).OverrideKey(), []byte(oversized)))
		pass(2 * linkstate.Heartbeat)
		l, serving := us.seen()
		equal(t, []any{serving, l.State(), l.Stale, len(l.Problems())}, "[[2] partial false 2]")
		eu.put(web(0).HealthKey(), `{"status":"PASSING"}`)
		eu.del(web(1).OverrideKey())
		pass(time.Second)
		us.mirrors(eu)
		equal(t, us.state(), "current")
	})
}

func TestForbiddenKeysAreSkippedUntilTheyAreGranted(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.put("/config/closed/old", "1")
		eu.put("/config/closed/gone", "1")
		us.link(eu, config)()
		client := us.restrict()
		us.grant(authpb.Permission_READ, "/")
		us.grant(authpb.Permission_READWRITE, linkstate.StateRoot("eu"), "/eu/config/open/")
		eu.put("/config/closed/old", "2")
		eu.del("/config/closed/gone")
		for i := range 3 {
			eu.put(fmt.Sprint("/config/closed/", i), "2")
			eu.put(fmt.Sprint("/config/open/", i), "2")
		}
		us.link(eu, config, func(cfg *Config) { cfg.Client = client })
		equal(t, us.under("/eu/config/"), "map[closed/gone:1 closed/old:1 open/0:2 open/1:2 open/2:2]")
		equal(t, []any{us.state(), us.cursor().Skipped, us.cursor().Outdated}, "[partial 5 2]")
		contains(t, us.cursor().Problems(), "dc admit eu --writer --keys /eu/config/")
		contains(t, us.cursor().Problems(), "2 more keys")

		us.grant(authpb.Permission_READWRITE, "/eu/config/")
		pass(linkstate.Heartbeat + time.Second)
		equal(t, us.under("/eu/config/"), eu.under("/config/"))
		equal(t, us.state(), "current")
	})
}

func TestACopyThatIsForbiddenAltogetherStopsAndSaysWhy(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		client := us.restrict()
		as := func(cfg *Config) { cfg.Client = client }
		contains(t, us.link(eu, as)(), "dc admit eu --writer")

		us.grant(authpb.Permission_READ, "/")
		us.grant(authpb.Permission_READWRITE, linkstate.StateRoot("eu"))
		us.link(eu, config, as)
		for i := range maxSkipped + 1 {
			eu.put(fmt.Sprint("/config/", i), "")
		}
		pass(10 * time.Second)
		contains(t, us.cursor().Error, "keys were rejected")
		equal(t, us.state(), "stuck")
	})
}

func TestASourceThatRefusesTheLinkIsReportedAndRetried(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.put("/config/a", "1")
		eu.restrict()
		as := func(password string) func(*Config) {
			return func(cfg *Config) { cfg.Source.Username, cfg.Source.Password = "link", password }
		}
		stop := us.link(eu, config, as("wrong"))
		contains(t, us.cursor().Error, "password file")
		stop()
		us.link(eu, config, as(membertest.Password))
		contains(t, us.cursor().Error, "dc admit us --keys /config/")
		eu.grant(authpb.Permission_READ, "/config/") // the narrowest role that works
		pass(maxRetry + time.Second)
		equal(t, []any{us.state(), us.under("/eu/config/")}, "[current map[a:1]]")
	})
}

func TestFailuresAndDrainsReachAFullStore(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		for id := range 7 {
			eu.register(id, "10.2.0.1", func(in *registry.Instance) { in.Node = fmt.Sprint("h", id) })
		}
		eu.put(web(6).HealthKey(), `{"status":"WARNING"}`)
		eu.put(web(6).OverrideKey(), `{"weight":5}`)
		stop := us.link(eu)
		us.alarm(pb.AlarmRequest_ACTIVATE)
		eu.fail(0)
		pass(time.Second)
		equal(t, us.serving(), "[1 2 3 4 5 6]")
		eu.put(web(1).OverrideKey(), `{"admin":"drain"}`)
		eu.put(registry.NodeOverrideKey("h2"), `{"admin":"drain"}`)
		eu.register(3, "10.2.0.1", func(in *registry.Instance) { in.State = registry.StateDraining })
		eu.del(web(4).InstanceKey())
		pass(linkstate.StaleAfter)
		equal(t, []any{us.serving(), us.state(), us.cursor().Skipped}, "[[5 6] stale 0]")

		// Some instances were deleted from the replica but still exist in the source. The next
		// replicator must restore them.
		stop()
		eu.del(web(0).HealthKey())
		us.alarm(pb.AlarmRequest_DEACTIVATE)
		us.link(eu)
		us.mirrors(eu)
		equal(t, []any{us.state(), us.cursor().Holding()}, "[current ]")
	})
}
