package catalog

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
)

// describeHosts lists a snapshot's hosts. The mark "*" follows a retained host, and "!" a lost one.
func describeHosts(t *testing.T, s *Snapshot) string {
	t.Helper()
	var all []string
	for node, h := range s.Hosts() {
		if ip, err := netip.ParseAddr(h.Addr); err == nil && !slices.Contains(s.HostsAt(ip), node) {
			t.Errorf("%s is not indexed at %s", node, ip)
		}
		text := node + "=" + h.Addr
		if !h.RetainedSince.IsZero() {
			text += "*"
		}
		if h.Lost {
			text += "!"
		}
		all = append(all, text)
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

func TestHostsFollowTheirAddressKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, changes := membertest.Open(t).Client(t), make(chan Change, 100)
		c, err := Open(t.Context(), Config{Client: client, OnChange: func(ch Change) { changes <- ch }})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.FollowLinks()
		golden.Write(t, client, "key dc/name us")
		golden.Write(t, client, "heard eu 0s")
		for _, step := range []struct {
			write, local, remote, changed string
			undecodable                   int
		}{
			{write: `key node/h1 {"v":1,"addr":"10.0.0.1","later":1}`, local: "h1=10.0.0.1", changed: "{ h1}"},
			{write: `key node/h1 {"v":1,"addr":"10.0.0.1"}`, local: "h1=10.0.0.1"},
			{write: `key node/h1 {"v":1,"addr":"db.example","lost":true}`, local: "h1=db.example!", changed: "{ h1}"},
			{write: `inst web/a 10.0.0.7:80 node=h1`, local: "h1=db.example", changed: "{ h1}"},
			{write: `inst web/a -`, local: "h1=db.example!", changed: "{ h1}"},
			{write: `key node/h1 {"v":2,"addr":"10.0.0.1"}`, changed: "{ h1}", undecodable: 1},
			{write: `key node/h1 10.0.0.1`, undecodable: 1},
			{write: `key node/h1 {"v":1}`, undecodable: 1},
			{write: `key node/h1 {"v":1,"addr":"a\nb"}`, undecodable: 1},
			{write: `key node/h1 {"v":1,"addr":"0.0.0.0"}`, undecodable: 1},
			{write: `key node/h1 {"v":1,"addr":"10.0.0.1:80"}`, undecodable: 1},
			{write: `key node/h1 -`},
			{write: `key node/H/1 {"v":1,"addr":"10.0.0.1"}`, undecodable: 1},
			{write: `key node/H/1 -`},
			{write: `key eu:node/h1 {"v":1,"addr":"10.2.0.1"}`, remote: "h1=10.2.0.1", changed: "{eu h1}"},
			{write: `inst eu:web/a 10.2.0.7:80 node=h1 {"tagged_addrs":{"wan":"192.0.2.1"}}`, changed: "{eu h1}"},
			{write: `inst eu:web/a 10.2.0.7:80 node=h1`, remote: "h1=10.2.0.1", changed: "{eu h1}"},
			{write: `key eu:node/h1 -`, changed: "{eu h1}"},
		} {
			for len(changes) > 0 {
				<-changes
			}
			golden.Write(t, client, step.write)
			changed := ""
			for len(changes) > 0 {
				ch := <-changes
				for _, h := range ch.Hosts {
					changed += fmt.Sprint(h)
				}
				if strings.HasPrefix(step.write, "key") && len(ch.Services)+len(ch.Far) > 0 {
					t.Errorf("%s changed the services %v and %v", step.write, ch.Services, ch.Far)
				}
			}
			s := c.Snapshot()
			eu, err := s.In("eu")
			if err != nil {
				t.Fatal(err)
			}
			if local, remote := describeHosts(t, s), describeHosts(t, eu); local != step.local || remote != step.remote || changed != step.changed || len(s.Undecodable()) != step.undecodable {
				t.Errorf("%+v: got %q, %q, %q and %q", step, local, remote, changed, s.Undecodable())
			}
		}
		if at := c.Snapshot().HostsAt(netip.MustParseAddr("10.0.0.1")); at != nil {
			t.Errorf("%v is still indexed", at)
		}
	})
}

func TestAddressesSurviveARestartAndAReplacedCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "copy")
		h := newReplaceableCluster(t, file)
		want := func(when, want string) {
			t.Helper()
			if got := describeHosts(t, h.catalog.Snapshot()); got != want {
				t.Fatalf("%s: got %q, want %q", when, got, want)
			}
		}
		record := func(node string, a hostrecord.Address) {
			h.put(hostrecord.AddressKey(node), string(hostrecord.Encode(a)))
		}
		record("h1", hostrecord.Address{Addr: "10.0.0.1"})
		record("h2", hostrecord.Address{Addr: "10.0.0.2"})
		record("h3", hostrecord.Address{Addr: "10.0.0.3", Lost: true})
		h.network.Set("a:1", nil)
		h.restart()
		want("from the file", "h1=10.0.0.1 h2=10.0.0.2 h3=10.0.0.3!")
		h.replace()
		h.pass(time.Minute)
		want("after the replacement", "h1=10.0.0.1* h2=10.0.0.2*")
		h.put(hostrecord.AddressKey("h2"), "malformed")
		record("h1", hostrecord.Address{Addr: "10.0.0.9"})
		h.restart()
		want("after a restart", "h1=10.0.0.9 h2=10.0.0.2*")
		h.pass(maxRetention)
		want("after the retention", "h1=10.0.0.9")
		if _, err := os.Stat(file + retainedSuffix); !os.IsNotExist(err) {
			t.Errorf("the file of retained records remains: %v", err)
		}
	})
}
