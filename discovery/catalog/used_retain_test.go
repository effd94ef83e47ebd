package catalog_test

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
)

// leaveWholeCopy runs the catalog under FollowAll until it has saved revision rev.
func (h *followedCluster) leaveWholeCopy(rev int64) {
	h.cfg.Follow = catalog.FollowAll
	h.start()
	h.await(rev)
	h.c.Close()
	h.cfg.Follow = catalog.FollowUsed
}

// replace connects the follower to a new, empty cluster.
func (h *followedCluster) replace() {
	h.bootstrap()
	h.connect()
	h.pass(20 * time.Second)
}

func TestLeftoverWholeCopyDoesNotRollBackARestart(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.leaveWholeCopy(h.write("inst web/a 10.0.0.1:80"))
		h.start()
		h.require(svc("web"))
		h.pass(10 * time.Second)
		h.c.Close()
		h.write("inst web/b 10.0.0.2:80")
		_ = os.Chtimes(h.cfg.File, time.Time{}, time.Unix(1, 0)) // a file system's clock may be coarse
		_ = os.Chtimes(h.cfg.File+".journal", time.Time{}, time.Unix(1, 0))
		h.start()
		h.pass(10 * time.Second)
		h.disconnect()
		h.c.Pin(catalog.AllTopic())
		h.pass(10 * time.Second)
		h.start()
		h.want("after a failed listing and a restart", "web[a b]", "web")
	})
}

func TestWholeCopyRetainsWhatTheTopicsServed(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.leaveWholeCopy(h.write("inst web/a 10.0.0.1:80", "inst gone/a 10.0.0.2:80"))
		h.start()
		h.require(svc("web"), svc("gone"))
		h.pass(10 * time.Second)
		h.await(h.write("inst gone/a -", "inst web/b 10.0.0.3:80"))
		h.replace()
		since := h.c.Snapshot().Service("", "web").RetainedSince
		s := h.require(catalog.AllTopic())
		h.want("in the whole copy", "web(retained)[a b] gone[]", "web", "gone")
		if v := s.Service("", "web"); v != nil && !v.RetainedSince.Equal(since) {
			t.Errorf("the retention began at %v, and again at %v", since, v.RetainedSince)
		}
	})
}

func TestTopicsRetainWhatTheWholeCopyServed(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.leaveWholeCopy(h.write("inst web/a 10.0.0.1:80", "inst db/a 10.0.0.2:80"))
		h.disconnect()
		h.start()
		h.require(svc("web"))
		h.replace()
		h.want("after the replacement", "web(retained)[a] db?", "web", "db")
	})
}

func TestRetainedTopicsFollowOverridesAndRegistrations(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		ip := netip.MustParseAddr("10.0.0.1")
		h.write("inst web/a 10.0.0.1:80 node=h1", "inst web/b 10.0.0.2:80 node=h2", "inst db/a 10.0.0.1:81 node=h1", "inst far/a 10.0.0.3:80")
		h.start()
		h.require(svc("web"), catalog.NodeTopic("", "h1"), catalog.AddrTopic("", ip), catalog.NamesTopic(""))
		check := func(when, want string) {
			t.Helper()
			h.pass(100 * time.Millisecond)
			s := h.c.Snapshot()
			var node, names []string
			for _, i := range s.Node("h1") {
				node = append(node, fmt.Sprint(i.Instance.Svc, ":", i.Serving))
			}
			for n := range s.Names("") {
				names = append(names, fmt.Sprint(n.Name, ":", !n.RetainedSince.IsZero()))
			}
			got := fmt.Sprintf("serving %d, node %v, at %d, retained %v", s.Service("", "web").Serving, node, len(slices.Collect(s.At(ip).All())), names)
			if got != want {
				t.Errorf("%s: got %s, want %s", when, got, want)
			}
		}
		h.replace()
		check("after the replacement", "serving 2, node [db:true web:true], at 2, retained [db:true far:true web:true]")
		rev := h.c.Snapshot().ServiceRev("", "web")
		h.write(`key ovr-node/h1 {"admin":"drain"}`)
		check("after a drain of the node", "serving 1, node [db:false web:false], at 2, retained [db:true far:true web:true]")
		if h.c.Snapshot().ServiceRev("", "web") <= rev {
			t.Error("the drain did not raise the service's revision")
		}
		h.write("key ovr-node/h1 -", `ovr web/a {"admin":"drain"}`)
		check("after a drain of an instance", "serving 1, node [db:true web:false], at 2, retained [db:true far:true web:true]")
		h.write("inst db/b 10.0.0.4:81 node=h4")
		h.start()
		check("after a registration elsewhere", "serving 1, node [web:false], at 1, retained [db:false far:true web:true]")
	})
}

func TestRetainedInstancesAppearOnlyInKnownTopics(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		ip := netip.MustParseAddr("10.0.0.1")
		h.write("inst web/a 10.0.0.1:80 node=h1", "inst db/a 10.0.0.1:81 node=h1")
		h.start()
		h.require(svc("web"))
		h.replace()
		check := func(when string, s *catalog.Snapshot, want string) {
			t.Helper()
			got := fmt.Sprint(s.Nodes(), len(s.Node("h1")), slices.Collect(s.At(ip).All()), s.Named("", "web"), len(slices.Collect(s.Names(""))))
			if got != want {
				t.Errorf("%s: got %s, want %s", when, got, want)
			}
		}
		check("with only the service", h.c.Snapshot(), "[] 0 [] true 0")
		s := h.require(catalog.NodeTopic("", "h1"), catalog.AddrTopic("", ip), catalog.NamesTopic(""))
		check("with further topics", s, "[h1] 1 [default/web/a] true 1")

		h.takeChanges()
		h.disconnect()
		h.pass(10 * time.Minute)
		check("after the retention", h.c.Snapshot(), "[] 0 [] false 0")
		if ch := h.takeChanges(); len(ch) != 1 || fmt.Sprint(ch[0].Services, ch[0].Hosts, len(ch[0].Names)) != "[default/web] [{ h1}] 1" {
			t.Errorf("the changes are %+v", ch)
		}
	})
}
