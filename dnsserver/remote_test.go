package dnsserver

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

func TestOnlyAnswersFromStaleReplicaAreMarkedStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := membertest.Open(t).Client(t)
		cat, err := catalog.Open(t.Context(), catalog.Config{Client: store})
		if err != nil {
			t.Fatal(err)
		}
		defer cat.Close()
		cat.FollowLinks()
		r := newTestResponder(t, cat, false)
		r.maxStale = time.Minute
		put := func(key string, value []byte) {
			if _, err := store.Txn(t.Context(), sdk.Txn{Then: []sdk.Op{sdk.OpPut(key, value)}}); err != nil {
				t.Fatal(err)
			}
		}
		answers := func(name, want string, extended bool) {
			t.Helper()
			synctest.Wait()
			got := r.ask(t, packed(t, name+".muster.internal.", dns.TypeA, edns(1232))).String()
			if !strings.Contains(got, want) || strings.Contains(got, "EDE") != extended {
				t.Errorf("want %q, extended error %t:\n%s", want, extended, got)
			}
		}
		own, other := makeInstances("web", 2, false)[0], makeInstances("web", 2, false)[1]
		put(own.Ref().InstanceKey(), own.Encode())
		answers("web.service.dc1", "10.1.0.0", false)
		answers("web.service.eu", "NXDOMAIN", false)
		put(linkstate.NameKey, []byte("us"))
		put(linkstate.Key("eu", other.Ref().InstanceKey()), other.Encode())
		// a timestamp in the future must not extend freshness
		put(linkstate.CursorKey("eu"), linkstate.Cursor{Heard: time.Now().Add(time.Hour)}.Encode())
		answers("web.service.dc1", "NXDOMAIN", false)
		answers("web.service.eu", "10.1.0.1", false)

		<-time.After(50 * time.Second)
		answers("web.service.eu", "EDE: 3 (Stale Answer): (age 50s)", true)
		answers("none.svc.eu.dc", "EDE: 19", true)
		answers("web.service.us", "10.1.0.0", false)
		<-time.After(20 * time.Second)
		answers("web.service.eu", "SERVFAIL", true)

		put(registry.ServiceKey("default", "web"), []byte(`{"aliases":["eu"]}`))
		answers("eu", "10.1.0.0", false)
	})
}
