//go:build unix

package template

import (
	"os"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/registrytest"
)

const listBoth = listWeb + `[{{range service "web@eu"}}{{.ID}}{{end}}]`

// link names the cluster's data centre "us". It also adds a replica of the data centre "eu", which
// contains the instance web9.
func (r *rig) link() {
	r.put(linkstate.NameKey, "us")
	r.registerFar("web9")
	r.heard(0)
	r.catalog.FollowLinks()
}

func (r *rig) heard(ago time.Duration) {
	r.put(linkstate.CursorKey("eu"), string(linkstate.Cursor{Heard: time.Now().Add(-ago)}.Encode()))
}

func (r *rig) registerFar(id string) {
	key, value := registrytest.Registered(registry.Instance{
		NS: "default", Svc: "web", ID: id, Node: "e1",
		Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.2.0.7", Port: 80}},
	})
	r.put(linkstate.Key("eu", key), string(value))
}

func TestLocalBackendsAreFollowedWhateverHappensToAReplica(t *testing.T) {
	inBubble(t, listBoth, func(r *rig) {
		r.link()
		r.register("web1", 0, up)
		r.start()
		r.expect("[web1][web9]", "current")
		r.registerFar("web8")
		r.expect("[web1][web8web9]", "current")
		r.heard(time.Minute)
		r.expect("[web1][web8web9]", "stale: the replica of data centre eu is stale")

		r.heard(2 * time.Hour)
		r.register("web2", 0, up)
		r.expect("[web1web2][web8web9]", `stale: no usable replica of the data centre "eu": the replica has expired`)
		r.openCatalog() // simulate a restart after which the replicas cannot be read
		r.deregister("web1")
		r.start()
		r.expect("[web2][web8web9]", `stale: no usable replica of the data centre "eu": /muster/far/ has not been read`)
		r.catalog.FollowLinks()
		r.heard(0)
		r.expect("[web2][web8web9]", "current")

		must.Get(linkstate.Forget(r.Context(), r.client, "eu"))
		r.register("web3", 0, up)
		r.expect("[web2web3][web8web9]", "stale: unknown data centre")
		r.file.OnEmpty = "render"
		r.start()
		r.expect("[web2web3][]", "stale: unknown data centre")
	})
}

func TestEveryFunctionKeepsItsLastResultFromALostReplica(t *testing.T) {
	const text = `{{range services "@eu"}}{{.Name}}{{end}} {{len (nodes "@eu")}} {{(node "e1@eu").Node.Node}} {{len (service "web@eu|any")}} {{datacenters}}`
	inBubble(t, text+listWeb, func(r *rig) {
		r.link()
		r.start()
		r.expect("web 1 e1 1 [eu us][]", "current")
		r.openCatalog()
		r.file.OnEmpty = "render" // a replica that is not loaded yet must not be rendered as empty
		r.start()
		r.register("web1", 0, up)
		r.expect("web 1 e1 1 [eu us][web1]", "stale")
	})
}

func TestAReplicaThatIsNotLoadedYetIsAwaited(t *testing.T) {
	for text, later := range map[string][2]string{
		`[{{range service "web@eu"}}{{.ID}}{{end}}]`: {"", "waiting"},
		`{{datacenters}}`: {"", "waiting"},
		listBoth:          {"[web1][]", "stale"},
	} {
		t.Run(text, func(t *testing.T) {
			inBubble(t, text, func(r *rig) {
				r.put(linkstate.NameKey, "us")
				r.register("web1", 0, up)
				r.start()
				r.expect("", "waiting")
				<-time.After(loadGrace)
				r.expect(later[0], later[1])
			})
		})
	}
}

func TestAnExpiredReplicaDoesNotDelayTheFirstRendering(t *testing.T) {
	inBubble(t, listBoth, func(r *rig) {
		r.link()
		r.heard(2 * time.Hour)
		r.register("web1", 0, up)
		r.start()
		r.expect("[web1][]", "stale")
	})
}

func TestFailoverIsFollowedUnlessTurnedOff(t *testing.T) {
	const text = `[{{range service "web"}}{{.ID}}{{.DC}}{{end}}][{{range service "web|any"}}{{.ID}}{{end}}][{{range service "web@us"}}{{.ID}}{{end}}]`
	inBubble(t, text, func(r *rig) {
		r.link()
		policy := registry.Service{NS: "default", Name: "web", Failover: []string{"eu"}}
		r.put(registry.ServiceKey("default", "web"), string(policy.Encode()))
		r.register("web1", 0, registry.StateDraining)
		r.file.Failover = new(false)
		r.start()
		r.expect("[][web1][]", "current")
		r.file.Failover = nil
		must.Get(0, r.renderer.Load().Set(r.Context(), []File{r.file}))
		r.expect("[web9eu][web1][]", "current")
		r.register("web1", 0, up)
		r.expect("[web1][web1][web1]", "current")
		r.register("web1", 0, registry.StateDraining)
		r.heard(time.Minute)
		r.expect("[web9eu][web1][]", "stale: the replica of data centre eu is stale")

		r.openCatalog()
		r.start()
		r.expect("[web9eu][web1][]", "kept")
		r.catalog.FollowLinks()
		r.put(linkstate.Key("eu", refOf("web9").OverrideKey()), `{"admin":"drain"}`)
		r.expect("[][web1][]", "stale: cannot fail over web")

		r.openCatalog()
		must.Get(0, os.Remove(r.file.Dest))
		r.start()
		r.expect("", "waiting: no usable replica")
	})
}

func TestFailoverSkipsASiteWithoutTheRequestedStatus(t *testing.T) {
	const text = listWeb + `[{{range service "web|passing,warning"}}{{.ID}}{{end}}]`
	inBubble(t, text, func(r *rig) {
		r.link()
		policy := registry.Service{NS: "default", Name: "web", Failover: []string{"eu"}}
		r.put(registry.ServiceKey("default", "web"), string(policy.Encode()))
		r.register("web1", 0, up)
		r.start()
		r.expect("[web1][web1]", "current")
		golden.Write(r.T, r.client, "health web/web1 WARNING")
		r.expect("[web9][web1]", "current")
		golden.Write(r.T, r.client, "health web/web1 -")
		r.expect("[web1][web1]", "current")
	})
}

func TestInstancesOfAnEndedFailoverAreNotKept(t *testing.T) {
	inBubble(t, listWeb, func(r *rig) {
		r.link()
		failOver := func(dcs ...string) {
			policy := registry.Service{NS: "default", Name: "web", Failover: dcs}
			r.put(registry.ServiceKey("default", "web"), string(policy.Encode()))
		}
		failOver("eu")
		r.register("web1", 0, registry.StateDraining)
		r.start()
		r.expect("[web9]", "current")
		failOver()
		r.expect("[]", "current")
		failOver("eu")
		r.expect("[web9]", "current")
		r.file.Failover = new(false)
		r.start()
		r.expect("[]", "current")
	})
}
