package catalog_test

import (
	"fmt"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

func ExampleNewSnapshot() {
	web := func(id string, state registry.State) registry.Instance {
		return registry.Instance{
			ID: id, NS: "default", Svc: "web", State: state,
			Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.0.0.7", Port: 80}},
		}
	}
	s := catalog.NewSnapshot(5, web("b", registry.StateUp), web("a", registry.StateDraining))
	for _, i := range s.Service("default", "web").Instances {
		fmt.Println(i.Instance.ID, i.Status, i.Serving)
	}
	// Output:
	// a DRAINING false
	// b PASSING true
}
