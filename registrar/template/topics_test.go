//go:build unix

package template

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// startPartial starts a second renderer of the rig's template, whose catalog follows only what is
// used. It reaches the member through the returned network.
func (r *rig) startPartial() (*rig, *membertest.Network) {
	network := new(membertest.Network)
	network.Set("member:1", r.member)
	p := &rig{T: r.T, member: r.member, client: r.client, dir: r.TempDir(), file: r.file, follow: catalog.FollowUsed}
	p.reader = must.Get(sdk.Open(r.Context(), sdk.Config{Endpoints: []string{"member:1"}, Dial: network.Dial}))
	p.file.Dest = filepath.Join(p.dir, "out")
	p.openCatalog()
	p.catalog.FollowLinks()
	r.Cleanup(func() { p.stop(); p.catalog.Close(); p.reader.Close() })
	p.start()
	return p, network
}

func randomWrite(rng *rand.Rand) string {
	of := func(choices ...string) string { return choices[rng.IntN(len(choices))] }
	dc, service, node := of("", "", "", "eu:"), of("web", "web",
		"db", "web.shop", registry.Label("My_App")), of("h1", "h2")
	id := dc + service + "/" + of("a", "b")
	switch rng.IntN(10) {
	case 0, 1:
		return "inst " + id + " -"
	case 2:
		return "health " + id + " " + of("PASSING", "WARNING slow", "CRITICAL down", "-")
	case 3:
		return "ovr " + id + " " + of(`{"admin":"drain"}`, `{"weight":7}`, "-")
	case 4:
		return "svc " + service + " " + of(`{"failover_dcs":["eu"]}`, "-")
	case 5:
		return "key " + dc + "node/" + node + " " + of(`{"v":1,"addr":"10.9.0.1"}`, `{"v":1,"addr":"10.9.0.2"}`, "-")
	}
	return fmt.Sprintf("inst %s %s node=%s tags=%s %s", id, of("10.0.0.1:80", "10.0.0.2:81", ""), node, of("x", "y", "x,z"), `{"original_name":"My_App"}`)
}

// The rendering from a whole catalog is the model.
func TestAPartialCatalogRendersLikeTheModel(t *testing.T) {
	// A member does not send a write that changes nothing but an instance's revision.
	const dropIndexes = ` | regexReplaceAll "ModifyIndex.:[0-9]+" ""`
	show := func(query string) string { return `{{service "` + query + `" | toJSON` + dropIndexes + `}}` }
	for i, c := range []struct {
		contents string
		partial  bool
	}{
		{show("web") + show("x.db|any") + show("web?ns=shop") + show("web@eu"), true},
		{`{{range services}}{{.Name}}{{.Tags}}{{range service .Name}}{{.ID}}{{(node .Node).Node.Address}}{{end}}{{end}} {{services "@eu" | toJSON}}`, true},
		{`{{node | toJSON` + dropIndexes + `}} {{node "h2" | toJSON` + dropIndexes + `}} {{node "h2@eu" | toJSON` + dropIndexes + `}} {{datacenters}}`, true},
		{`{{nodes | toJSON}} {{services | toJSON}}` + show("web"), false},
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			inBubble(t, c.contents, func(whole *rig) {
				whole.link()
				whole.start()
				part, _ := whole.startPartial()
				rng := rand.New(rand.NewPCG(uint64(i), 39))
				for range 40 {
					whole.heard(0)
					golden.Write(whole.T, whole.client, "sleep 3s")
					want, status := must.Get(os.ReadFile(whole.file.Dest)), whole.renderer.Load().Status()[0]
					part.expect(string(want), status.State)
					golden.Write(whole.T, whole.client, randomWrite(rng))
				}
				if got := part.catalog.Snapshot().Partial(); got != c.partial {
					whole.Errorf("Partial() = %v", got)
				}
			})
		})
	}
}

func TestExpiredServicesAreKeptWithAPartialCatalog(t *testing.T) {
	inBubble(t, `{{range services}}{{.Name}}[{{range service .Name}}{{.ID}}{{end}}]{{end}}`, func(r *rig) {
		r.register("web1", r.lease(), up)
		r.register("db1", 0, up)
		p, _ := r.startPartial()
		p.expect("db[db1]web[web1]", "current")
		r.deregister("db1")
		<-time.After(15 * time.Second)
		p.expect("web[web1]", "kept: all instances of web expired")
	})
}

func TestANewAddressOfAHostThatIsNotFollowedIsRendered(t *testing.T) {
	inBubble(t, `{{range service "web"}}{{.NodeAddress}}{{end}}`, func(r *rig) {
		r.register("web1", 0, up)
		p, _ := r.startPartial()
		p.expect("10.0.0.7", "current")
		r.put(registry.Prefix+"node/h1", `{"v":1,"addr":"10.0.0.1"}`)
		p.expect("10.0.0.1", "current")
	})
}

func TestUnknownIsNeverRenderedAsEmpty(t *testing.T) {
	inBubble(t, listWeb, func(r *rig) {
		r.register("web1", 0, up)
		r.register("db1", 0, up)
		p, network := r.startPartial()
		p.expect("[web1]", "current")
		network.Set("member:1", nil)
		<-time.After(15 * time.Second)
		p.expect("[web1]", "waiting")

		// A missing file is rendered from the cache, but only if the cache has what it needs.
		must.Get(0, os.Remove(p.file.Dest))
		p.start()
		p.expect("[web1]", "waiting")
		must.Get(0, os.Remove(p.file.Dest))
		p.file.Contents += `[{{range service "db"}}{{.ID}}{{end}}]`
		p.start()
		p.expect("", "waiting")
		network.Set("member:1", r.member)
		<-time.After(15 * time.Second)
		p.expect("[web1][db1]", "current")
	})
}

func TestATemplateWithTooManyTopicsFollowsEverything(t *testing.T) {
	inBubble(t, fmt.Sprintf(`{{range loop %d}}{{range service (print "web" .)}}{{end}}{{end}}`, maxTopics)+listWeb, func(r *rig) {
		r.register("web1", 0, up)
		p, _ := r.startPartial()
		p.expect("[web1]", "current")
		if p.catalog.Snapshot().Partial() {
			r.Error("the catalog is partial")
		}
	})
}
