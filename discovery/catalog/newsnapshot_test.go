package catalog_test

import (
	"fmt"
	"testing"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

func TestNewSnapshotSortsInstancesAndDerivesTheirStatus(t *testing.T) {
	web := func(id string, state registry.State) registry.Instance {
		return registry.Instance{
			ID: id, NS: "default", Svc: "web", State: state,
			Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.0.0.7", Port: 80}},
		}
	}
	s := catalog.NewSnapshot(5, web("b", registry.StateUp), web("a", registry.StateDraining))
	got, want := "", "a DRAINING false\nb PASSING true\n"
	for _, i := range s.Service("default", "web").Instances {
		got += fmt.Sprintln(i.Instance.ID, i.Status, i.Serving)
	}
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
