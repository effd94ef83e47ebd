package link

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

func TestReplicasKnowWhichInstancesAreSuspect(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		// register registers an instance with a new lease, and returns the key of that lease's mark.
		register := func(id int) string {
			l, err := eu.Grant(t.Context(), time.Hour)
			eu.ok(l, err)
			in := registry.Instance{
				NS: "default", Svc: "web", ID: web(id).ID,
				Endpoints: []registry.Endpoint{{Addr: fmt.Sprint("10.2.0.", id), Port: 80}},
			}
			eu.put(web(id).InstanceKey(), string(in.Encode()), sdk.WithLease(l.ID))
			return fmt.Sprintf("%s%016x", registry.SuspectMark, l.ID)
		}
		running := us.readers()
		expect := func(want string) {
			t.Helper()
			late := us.readers()
			pass(10 * time.Second)
			once, err := catalog.NewSnapshot(0).ReadLinks(t.Context(), us.Client, catalog.ServiceName{NS: "default", Name: "web"}, "eu")
			us.ok(once, err)
			for _, s := range []*catalog.Snapshot{running.Snapshot(), late.Snapshot(), once} {
				remote, err := s.In("eu")
				us.ok(remote, err)
				got := ""
				for _, i := range remote.Service("", "web").Instances {
					if i.Serving {
						got += i.Instance.ID
					}
				}
				equal(t, got, want)
			}
		}
		early := string(suspicion.Mark{Early: true}.Encode())
		first, second := register(1), register(2)
		register(3)
		eu.put(first, early)
		stop := us.link(eu)
		expect("23")
		eu.del(first)
		expect("123")

		_ = stop()
		us.link(eu) // this link has not listed the instances
		eu.put(second, early)
		expect("13")
		eu.put(second, `{"until_unix":1}`)
		expect("13")
		register(2)
		expect("123")
		equal(t, us.cursor().Replaced.IsZero(), true)
	})
}
