package registrar

import (
	"slices"
	"testing"

	"github.com/musterhq/muster/internal/client/announced"
	lib "github.com/musterhq/muster/registrar"
)

func TestTheCommandLearnsItsInstancesAsTheyAreStored(t *testing.T) {
	t.Setenv(announced.Variable, "outer/1")
	cfg := lib.Config{Services: []lib.ServiceConfig{{Name: "web"}}}
	cfg.Node.Name = "h1"
	if err := cfg.Normalize(); err != nil {
		t.Fatal(err)
	}

	got := withInstances([]string{"MUSTER_INSTANCES=outer/1", "A=b"}, cfg)
	if want := []string{"A=b", "MUSTER_INSTANCES=outer/1 web.default/h1-web"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
